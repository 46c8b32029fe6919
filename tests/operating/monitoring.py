"""The procedures of monitoring.md, and the setup of Prometheus."""

import re
import time

from hosts import Host, eventually
from pages import FOLDER, MANUAL
from production import Cluster

PAGE = MANUAL["monitoring"]
STEPS = MANUAL["production"]["Monitor it"]
FILES = FOLDER.parents[1] / "packaging/monitoring"


def start_prometheus(laptop: Host, nodes: list[Host]) -> None:
    laptop.follow(STEPS[1])
    # A host has Prometheus' programs and unit, but none of its directories.
    laptop.sh("mkdir /etc/prometheus && touch /etc/default/prometheus")
    laptop.sh("install -d -o prometheus /var/lib/prometheus && cp pki/ca.crt pki/prometheus.{crt,key} .")
    settings = (FILES / "prometheus.yml").read_text().replace("15s", "3s")
    targets = [f"{node.name}:7402" for node in nodes]
    laptop.write("prometheus.yml", re.sub(r"targets: .*", f"targets: {targets}", settings))
    laptop.write("alerts.yml", (FILES / "alerts.yml").read_text())
    laptop.follow(STEPS[2])
    laptop.follow(STEPS[3], "systemctl restart")
    # The page shows three nodes.
    laptop.follow(STEPS[3], compare=len(nodes) == 3)


def open_dashboard(laptop: Host) -> None:
    request = f"curl --fail --silent --cacert pki/ca.crt {PAGE['Dashboard'].code('https://')}"
    assert "<html" in laptop.sh(f"{request} --cert pki/admin.crt --key pki/admin.key")
    assert laptop.attempt(request)[0] != 0


def check_scrapes(laptop: Host, nodes: list[Host]) -> None:
    """Waits until Prometheus has scraped each of the nodes anew."""
    query = f"promtool query instant http://localhost:9090 'timestamp(raftkv_ready) > {time.time()}'"

    def attempt() -> None:
        scraped = set(re.findall(r'instance="(\w+):', laptop.sh(query)))
        assert scraped == {node.name for node in nodes}, scraped

    eventually(attempt)


def watch_nodes_fail(cluster: Cluster) -> None:
    """`status` names a node that is down, and the last node's probe fails."""
    laptop, (_, db1, db2) = cluster.laptop, cluster.nodes
    laptop.follow(PAGE["Cluster status"], "raftkv status")
    with cluster.writer.outage():
        db1.sh("systemctl stop raftkv")
        laptop.follow(PAGE["Cluster status"], "raftkv status -o json", exits=[9])
        db2.sh("systemctl stop raftkv")
        laptop.follow(PAGE["Probes"])
        laptop.follow(MANUAL["troubleshooting"]["Troubleshooting"], exits=[9])
        for node in db1, db2:
            node.sh("systemctl start raftkv")
