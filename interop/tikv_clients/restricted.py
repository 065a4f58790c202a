"""A client whose certificate names a user with the prefix `app/` and the keyspace `shop`, in a cluster of `quorate init`.

The program works within those keys, and checks that it is refused outside them. The Go program also gives its user a rate, and deletes it.
"""
import json
import os
import ssl
import urllib.request
from pathlib import Path

from harness.processes import until
from members import scratch
from shipping.programs import run, running


def check(binary: Path, port: int, program: Path) -> None:
    with scratch(prefix="quorate-tikv-") as directory:
        home, address = Path(directory), f"127.0.0.1:{port}"
        run(binary, "init", "prod", "--hosts", f"a={address}", "--in-place", "--tikv", "--clients", "app", "--backup-to", home / "backups", cwd=home)
        root = home / "prod/clients/root"
        files = ["--cacert", root / "ca.crt", "--cert", root / "tls.crt", "--key", root / "tls.key"]
        as_root = [str(word) for word in (binary, "ctl", "--endpoints", f"https://{address}", *files)]

        def ctl(line: str, check: bool = True) -> str:
            return run(*as_root, *line.split(), check=check)

        with running(home / "log", binary, "server", "--config-file", "prod/hosts/a/quorate.yaml", cwd=home):
            until(lambda: ctl("raw put other/1 own", check=False) == "OK", "the regions")
            context = ssl.create_default_context(cafile=root / "ca.crt")
            context.load_cert_chain(root / "tls.crt", root / "tls.key")
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
            opener.open(f"https://{address}/pd/api/v2/keyspaces", json.dumps({"name": "shop"}).encode(), 30).close()
            if "app" not in ctl("user list").split():
                ctl("user add app --no-password")
            for line in ("role add tenant", "user grant-role app tenant", "role grant-permission tenant readwrite app/ --prefix --tikv",
                         "role grant-permission tenant readwrite --keyspace shop", "region split app/10"):
                ctl(line)
            said = run(program, address, home / "prod/clients/app", timeout=120, env=os.environ | {"CTL": "\n".join(as_root)})
            assert "restricted: ok" in said.splitlines(), said
            assert ctl("raw get other/1").split() == ["other/1", "own"]
