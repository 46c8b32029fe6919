"""Follows the operator's pages: run.py [SCENARIO...]. `.ci/operating` provides the packages in SHARE.

Each scenario gets new hosts. A run of all scenarios also checks that no command or setting of the pages was left out.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import etcd_unit
import membership
import pair
import recovery
import security
import sequence
import sites
import upgrades
from hosts import SYSTEMD, Host
from pages import MANUAL, followed

SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in [
        sequence.production,
        membership.one_to_three,
        membership.without_tls,
        membership.members,
        membership.one_file,
        security.tls_and_users,
        security.inspection,
        sites.sites,
        pair.pair,
        etcd_unit.etcd_unit,
        etcd_unit.other_hosts,
        recovery.mistakes,
        recovery.lost_majority,
        recovery.damaged_file,
        upgrades.upgrade_edited_file,
        upgrades.upgrade_variables,
        upgrades.downgrade_new_node,
    ]
}
# These sections need containers or a compiler. `.ci/move`, `.ci/kubeadm` and `.ci/kubernetes` have the containers.
NOT_FOLLOWED = {
    "install": {"Static binary", "Container", "Compose", "Cargo"},
    "kubernetes": set(MANUAL["kubernetes"]),
    "recovery": {"Under kubeadm", "Under Helm"},
    "in-place-of-etcd": {"In an image", "In kubeadm's pod"},
    "move-from-etcd": {"Under Compose", "In a StatefulSet", "Under kubeadm"},
}


def run_in_network(name: str, record: str) -> None:
    try:
        SCENARIOS[name]()
    except Exception:
        for host in Host.booted:
            print(f"--- {host.name}'s log\n{host.attempt('journalctl --unit raftkv --output cat --lines 30')[1]}")
        raise
    with open(record, "a") as places:
        places.writelines(f"{place}\n" for place in followed)


def main(names: list[str]) -> None:
    if set(names) - set(SCENARIOS):
        sys.exit("the scenarios are:\n" + "\n".join(f"{name:20} {it.__doc__}" for name, it in SCENARIOS.items()))
    failures = []
    with tempfile.NamedTemporaryFile() as record:
        for name in names or SCENARIOS:
            print(f"\n=== {name}", flush=True)
            began = time.monotonic()
            code = subprocess.call([SYSTEMD, "run", sys.executable, __file__, name, record.name])
            print(f"=== {name}: {'FAILED' if code else 'ok'}, {time.monotonic() - began:.0f} s", flush=True)
            if code:
                failures.append(name)
        places = set(Path(record.name).read_text().splitlines())
    if failures:
        sys.exit(f"these scenarios have failed: {', '.join(failures)}")
    sections = [
        section
        for name, page in MANUAL.items()
        for heading, section in page.items()
        if heading not in NOT_FOLLOWED.get(name, ())
    ]
    left_out = sorted(place for section in sections for place in section.places() - places)
    if left_out and not names:
        sys.exit(f"no scenario follows these lines of docs/operating: {', '.join(left_out)}")


if __name__ == "__main__":
    if "HOSTS_CGROUP" in os.environ:
        run_in_network(*sys.argv[1:])
    else:
        main(sys.argv[1:])
