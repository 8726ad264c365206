"""Has Prometheus load the alerts of the archive in the directory that is named, and scrape three of its brokers under load.

Every query of the dashboard finds numbers. Every alert has something to compare, and is quiet until a broker is killed.
"""

import json
import math
import os
import pathlib
import re
import signal
import subprocess
import sys
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "testkit"))
from launcher import LocalCluster, Server, free_port  # noqa: E402

PATIENCE_SECONDS = 90
# What Grafana fills in.
VARIABLES = {"$job": "millrace", "$__rate_interval": "30s"}
AFTER_A_KILL = {"MillraceDown", "MillraceFenced", "MillraceLeaderless", "MillraceUnderMinIsr", "MillraceUnderReplicated"}
# These say how the machine of the test is.
OF_THE_MACHINE = {"MillraceDiskFillsUp"}


class Cluster(LocalCluster):
    def __init__(self, root: pathlib.Path) -> None:
        self.root = root
        super().__init__(root / "bin/millctl", root / "bin/millrace", root / "cluster", {**os.environ, "HOME": str(root)})
        self.environment["MILLRACE_BROKER"] = self.addresses("quic")

    def millctl(self, words: str, lines: str = "", check: bool = True) -> str:
        command = [str(self.root / "bin/millctl"), *words.split()]
        done = subprocess.run(command, input=lines, cwd=self.root, env=self.environment, capture_output=True, text=True)
        assert done.returncode == 0 or not check, f"millctl {words}: {done.stderr}"
        return done.stdout

    def work(self) -> None:
        """Records come, a group reads some of them, and one is refused for its lack of a key."""
        self.millctl("produce orders", "record\n" * 20)
        self.millctl("consume orders --group billing --count 5")
        self.millctl("produce keyed", "no key", check=False)
        load = f"produce --kafka {self.brokers[0]['kafka']} --topic orders --payload text --count 5 --warm-up 0s"
        subprocess.run([self.root / "bin/millrace-bench", *load.split()], stdout=subprocess.DEVNULL, check=True)


class Prometheus(Server):
    def __init__(self, root: pathlib.Path, targets: list[str]) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["share/millrace/alerts.yml"],
            "scrape_configs": [{"job_name": "millrace", "static_configs": [{"targets": targets}]}],
        }
        (root / "prometheus.yml").write_text(json.dumps(config))
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={self.address}", "--log.level=error"]
        super().__init__(["prometheus", *options], None, cwd=root)

    def ask(self, path: str, **query: str) -> Any:
        with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(query)}", timeout=PATIENCE_SECONDS) as answer:
            return json.load(answer)["data"]

    def is_starting(self) -> bool:
        assert self.is_running(), "Prometheus has ended"
        try:
            return not self.rules()
        except OSError:
            return True

    def finds(self, query: str) -> bool:
        return any(not math.isnan(float(each["value"][1])) for each in self.ask("query", query=query)["result"])

    def rules(self) -> list[dict[str, Any]]:
        return [rule for group in self.ask("rules")["groups"] for rule in group["rules"]]

    def raised(self) -> set[str]:
        """Alerts that fire, or will when it stays so."""
        return {rule["name"] for rule in self.rules() if rule["state"] != "inactive"} - OF_THE_MACHINE


def until_none(what: str, find: Callable[[], object], meanwhile: Callable[[], None] = lambda: None) -> None:
    end = time.monotonic() + PATIENCE_SECONDS
    while found := find():
        assert time.monotonic() < end, f"{what}: {found}"
        meanwhile()
        time.sleep(0.5)


def queries_of_panels(root: pathlib.Path) -> Iterator[str]:
    for panel in json.loads((root / "share/millrace/dashboard.json").read_text())["panels"]:
        for target in panel["targets"]:
            yield re.sub(r"\$\w+", lambda name: VARIABLES[name[0]], target["expr"])


def sides_of(rule: dict[str, Any]) -> list[str]:
    """What an alert compares, so that it yields a number whether it holds or not. A trend would take minutes to have points."""
    query = rule["query"].replace("[10m:1m]", "[10s:1s]")
    return [re.sub(r" (==|<|>) ", r" \1 bool ", side) for side in re.split(r" (?:and|or) ", query)]


def main(root: pathlib.Path) -> None:
    with Cluster(root) as cluster, Prometheus(root, [each["http"] for each in cluster.brokers]) as prometheus:
        cluster.millctl("topic create orders --partitions 3 --config min.insync.replicas=3")
        cluster.millctl("topic create keyed --partitions 3 --replication-factor 1 --config min.insync.replicas=1 --config cleanup.policy=compact")
        until_none("Prometheus does not start", prometheus.is_starting)
        panels, rules = list(queries_of_panels(root)), prometheus.rules()
        queries = panels + [side for rule in rules for side in sides_of(rule)]
        until_none("these find nothing", lambda: [each for each in queries if not prometheus.finds(each)], cluster.work)
        until_none("these alerts cannot be evaluated", lambda: [rule["name"] for rule in prometheus.rules() if rule["health"] != "ok"])
        until_none("a cluster that is well raises", prometheus.raised)
        print(f"{len(panels)} queries of the dashboard find numbers; {len(rules)} alerts are evaluated, and quiet")
        os.kill(cluster.brokers[-1]["pid"], signal.SIGKILL)
        until_none("after a kill these alerts are missing, or too many", lambda: prometheus.raised() ^ AFTER_A_KILL)
        print(f"a killed broker raises {', '.join(sorted(AFTER_A_KILL))}")


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]))
