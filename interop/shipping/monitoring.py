"""A real Prometheus scrapes the demo, answers every query of the dashboard, and evaluates the alert rules."""
import json
import math
import os
import re
import signal
from pathlib import Path
from urllib.parse import urlencode

from harness.processes import until
from members import scratch

from .programs import PACKAGING, fetch, key, need, run, running

RULES = PACKAGING / "monitoring/alerts.yaml"
BOARD = json.loads(RULES.with_name("dashboard.json").read_text())
BOARD_COLUMNS = 24
# etcd's names break Prometheus' conventions in these ways, and are kept for etcd's dashboards.
INHERITED = re.compile(r'etcd_\w+ .*("_total" suffix|use base unit)')


def check_rules():
    need("Debian's prometheus", "promtool")
    tests = RULES.with_name("alerts.test.yaml")
    run("promtool", "check", "rules", RULES)
    run("promtool", "test", "rules", tests)
    for alert in re.findall(r"alert: (\w+)", RULES.read_text()):
        assert f'"{alert}"' in tests.read_text(), f"{alert} has no test"
        assert f"`{alert}`" in (PACKAGING.parent / "docs/book/monitoring.md").read_text(), f"{alert} is not in the book"


def check_layout():
    panels, variables = BOARD["panels"], {variable["name"] for variable in BOARD["templating"]["list"]}
    assert len({panel["id"] for panel in panels}) == len(panels), "two panels have one id"
    places = [panel["gridPos"] for panel in panels]
    cells = [(at["y"] + down, at["x"] + across) for at in places for down in range(at["h"]) for across in range(at["w"])]
    assert sorted(cells) == [divmod(n, BOARD_COLUMNS) for n in range(len(cells))], "panels overlap, stick out or leave a gap"
    assert set(re.findall(r"\$\{?(\w+)", json.dumps(BOARD))) == variables | {"__rate_interval"}, "a variable is unknown or unused"
    for panel in (panel for panel in panels if panel["type"] != "row"):
        assert panel["datasource"]["uid"] == "${datasource}", f"{panel['title']} ignores the chosen data source"
        assert len({target["refId"] for target in panel["targets"]}) == len(panel["targets"]), f"two queries of {panel['title']} have one name"


class Scraped:
    """The demo, and the Prometheus that watches it."""

    def __init__(self, port):
        self.members, self.prometheus = [f"127.0.0.1:{port + 100 * i}" for i in range(3)], f"127.0.0.1:{port + 2}"

    def configuration(self):
        return json.dumps({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": "quorate", "static_configs": [{"targets": self.members}]}],
        })

    def has_data(self, query, labels=()):
        result = json.loads(fetch(f"http://{self.prometheus}/api/v1/query?{urlencode({'query': query})}"))["data"]["result"]
        return any(math.isfinite(float(series["value"][1])) and series["metric"].keys() >= set(labels) for series in result)

    def use(self):
        return [fetch(f"http://{member}/v3/kv/{verb}", key("scraped")) for member in self.members for verb in ("put", "range")]

    def limit_tenant(self) -> None:
        """Without a quota and a rate, the metrics of tenants have no series."""
        until(self.use, "the demo")
        api = f"http://{self.members[0]}/v3"
        quota = {"prefix": key("scraped")["key"], "bytes_max": 1 << 30, "keys_max": 100}
        until(lambda: fetch(f"{api}/quorate/tenants/change", {"set_quota": quota}), "a quota")
        fetch(f"{api}/auth/user/add", {"name": "tenant", "options": {"no_password": True}})
        fetch(f"{api}/quorate/tenants/change", {"set_rate": {"user": "tenant", "requests_per_second": 100}})

    def await_alert(self, name):
        until(lambda: self.has_data(f'ALERTS{{alertname="{name}"}}'), name)

    def dashboard_has_data(self):
        """With the labels that its legends and variables name."""
        targets = [target for panel in BOARD["panels"] for target in panel.get("targets", [])]
        queries = [(target["expr"], *re.findall(r"\{\{(\w+)\}\}", target["legendFormat"])) for target in targets]
        for query, *labels in queries + re.findall(r"label_values\((\w+), (\w+)\)", json.dumps(BOARD)):
            filled = query.replace("$job", "quorate").replace("$__rate_interval", "1m")
            until(lambda: self.use() and self.has_data(filled, labels), f"data of {filled} with {labels}")
        print(f"all {len(queries)} queries of the dashboard have data", flush=True)

    def metrics_are_well_formed(self):
        remarks = run("promtool", "check", "metrics", input=fetch(f"http://{self.members[0]}/metrics"), check=False).splitlines()
        own = [remark for remark in remarks if not INHERITED.match(remark)]
        assert not own, "\n".join(own)
        print(f"promtool has {len(remarks)} remarks, all on names that are etcd's", flush=True)

    def alarms_alert(self):
        for alarm, alert in {"NOSPACE": "QuorateOutOfQuota", "CORRUPT": "QuorateCorrupt"}.items():
            assert not self.has_data(f'ALERTS{{alertname="{alert}"}}'), f"{alert} without an alarm"
            fetch(f"http://{self.members[0]}/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": 1, "alarm": alarm})
            self.await_alert(alert)

    def rules_name_real_series(self):
        for selector in re.findall(r"\w+\{job=.*?\}", RULES.read_text()):
            # The demo has no quantum keys, no entropy source and no member that is down.
            if not selector.startswith(("quorate_qkd_", "quorate_entropy_")) and 'code=~"member-down' not in selector:
                until(lambda: self.has_data(selector), f"data of {selector}")

    def lost_majority_alerts(self, demo):
        paused = [int(pid) for pid in run("pgrep", "--parent", demo.pid).split()[:2]]
        try:
            for pid in paused:
                os.kill(pid, signal.SIGSTOP)
            for alert in ("QuorateMemberDown", "QuorateMajorityDown", "QuorateNoLeader"):
                self.await_alert(alert)
        finally:
            for pid in paused:
                os.kill(pid, signal.SIGCONT)


def check_scrape(binary, port):
    need("Debian's prometheus", "prometheus", "promtool")
    need("Debian's procps", "pgrep")
    with scratch("quorate-monitoring-") as name:
        home, scraped = Path(name), Scraped(port)
        (home / "prometheus.yaml").write_text(scraped.configuration())
        flags = [f"--config.file={home}/prometheus.yaml", f"--storage.tsdb.path={home}/series", f"--web.listen-address={scraped.prometheus}"]
        with (
            running(home / "demo.log", binary, "demo", "--tikv", "--port", port, "--data-dir", home / "demo") as demo,
            running(home / "prometheus.log", "prometheus", *flags),
        ):
            scraped.limit_tenant()
            scraped.dashboard_has_data()
            scraped.metrics_are_well_formed()
            scraped.alarms_alert()
            scraped.rules_name_real_series()
            scraped.lost_majority_alerts(demo)
