"""What the hosts run, from Debian, conda-forge and Go's proxy. It is fetched once, and the images are made of it: there is no registry."""
import hashlib
import json
import os
import re
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path

from harness.builds import BUILD, build, locked
from shipping.clean_root import bootstrap
from shipping.programs import need, run

CACHE = BUILD / "kubeadm"
PROGRAMS = CACHE / "conda/bin"
KUBERNETES = "1.34.3"
REPOSITORY = "registry.example/kubernetes"
CONDA = [*(f"kubernetes-{part}={KUBERNETES}" for part in ("node", "server", "client")), "kubernetes-helm=4.2.0", "coredns=1.8.4"]
CRICTL = "sigs.k8s.io/cri-tools/cmd/crictl@v1.34.0"
DEBIAN = ("buildah,catatonit,containerd,containernetworking-plugins,curl,iproute2,iptables,mawk,mount,openssh-client,openssh-server,"
          "procps,runc,tini")
SLIM = [f"--dpkgopt=path-exclude=/usr/share/{folder}/*" for folder in ("doc", "info", "locale", "man")]


def image_name(component: str) -> str:
    """The name under which kubeadm looks for it."""
    listed = run(PROGRAMS / "kubeadm", "config", "images", "list", "--kubernetes-version", KUBERNETES, "--image-repository", REPOSITORY)
    (name,) = re.findall(rf"^{REPOSITORY}/{component}:\S+$", listed, re.MULTILINE)
    return str(name)


def write_image(archive: Path, root: Path, names: list[str], entrypoint: list[str] | None = None) -> None:
    """An archive of one layer, which both ctr and buildah read."""
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        work = Path(folder)
        run("tar", "--create", "--numeric-owner", "--file", work / "layer.tar", "--directory", root, ".")
        with open(work / "layer.tar", "rb") as layer:
            digest = hashlib.file_digest(layer, "sha256").hexdigest()
        configuration = {
            "architecture": run("dpkg", "--print-architecture"), "os": "linux", "history": [{"created_by": "tar"}],
            "config": {"Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"], "Entrypoint": entrypoint},
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
        }
        (work / "config.json").write_text(json.dumps(configuration))
        (work / "manifest.json").write_text(json.dumps([{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": names}]))
        run("tar", "--create", "--file", archive, "--directory", work, "manifest.json", "config.json", "layer.tar")


def write_image_of(archive: Path, programs: Iterable[Path], components: Iterable[str], entrypoint: list[str] | None = None) -> None:
    """Only these programs, under the names of kubeadm's components."""
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        root = Path(folder)
        root.chmod(0o755)
        run("install", "-D", "--target-directory", root / "usr/local/bin", *programs)
        run("install", "--directory", "--mode=1777", root / "tmp")
        # conda-forge's programs need the loader, even those that ldd calls static.
        for library in re.findall(r"(?<=\s)/lib\S*", run("ldd", PROGRAMS / "kubelet")):
            run("install", "-D", library, f"{root}{library}")
        write_image(archive, root, [image_name(component) for component in components], entrypoint)


@locked("kubeadm")
def fetch() -> None:
    """Fills CACHE, unless it was completed with the same packages."""
    stamp = CACHE / "complete"
    wanted = " ".join([*CONDA, CRICTL, DEBIAN, REPOSITORY])
    if stamp.exists() and stamp.read_text() == wanted:
        return
    need("micromamba", "micromamba")
    need("Go", "go")
    shutil.rmtree(CACHE, ignore_errors=True)
    CACHE.mkdir(parents=True)
    build(CACHE, "micromamba", "create", "--quiet", "--yes", "--prefix", PROGRAMS.parent, "--channel", "conda-forge", *CONDA)
    build(CACHE, "go", "install", "-ldflags=-s", CRICTL, env=os.environ | {"CGO_ENABLED": "0", "GOBIN": str(PROGRAMS)})
    bootstrap(CACHE / "root", DEBIAN, *SLIM)
    bootstrap(CACHE / "base", "ca-certificates,mawk", *SLIM)
    write_image(CACHE / "base.tar", CACHE / "base", ["docker.io/library/debian:bookworm-slim"])
    shutil.rmtree(CACHE / "base")
    write_image_of(CACHE / "pause.tar", [CACHE / "root/usr/bin/catatonit"], ["pause"], ["catatonit", "-P"])
    write_image_of(CACHE / "coredns.tar", [PROGRAMS / "coredns"], ["coredns"], ["coredns"])
    control = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"]
    write_image_of(CACHE / "control.tar", [PROGRAMS / name for name in control], control)
    stamp.write_text(wanted)
