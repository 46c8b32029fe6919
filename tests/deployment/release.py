"""An installation of the chart in its own namespace, and the commands that an operator runs on it."""

import itertools
import json
from pathlib import Path

from clients import Client
from pods import watch
from support import CHART, attempt, output, run, same, until

# All pods share one small host.
ONE_HOST = [
    "image.repository=localhost/raftkv",
    "image.tag=test",
    "image.pullPolicy=Never",
    "spreadOverHosts=preferred",
    "resources.requests.cpu=50m",
]
# The only namespace whose names CoreDNS caches.
CACHED = "cached"
# The tests start each backup themselves.
BACKUPS = ["backup.enabled=true", "backup.claimName=backups", "backup.schedule=0 0 29 2 *"]


def create_namespace(name):
    """Creates a namespace that admits only pods that meet the `restricted` Pod Security Standard."""
    run("kubectl", "create", "namespace", name)
    run(
        "kubectl",
        "label",
        "namespace",
        name,
        *(f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")),
    )
    until("the default service account", lambda: run("kubectl", "--namespace", name, "get", "serviceaccount/default"))


class Release:
    def __init__(self, namespace):
        self.namespace = namespace
        self.jobs = itertools.count()
        self.service = f"raftkv.{namespace}.svc.cluster.local"
        self.domain = f"raftkv-nodes.{namespace}.svc.cluster.local"
        self.client = Client(endpoints=f"{self.service}:7400")
        create_namespace(namespace)
        self.all_pods = watch(namespace)

    def kubectl(self, *args, stdin=""):
        return run("kubectl", "--namespace", self.namespace, *args, stdin=stdin)

    def helm(self, *args):
        return output(self.attempt_helm(*args))

    def attempt_helm(self, *args):
        return attempt("helm", "--namespace", self.namespace, *args)

    def install(self, *values, chart=CHART):
        cache = [] if self.namespace == CACHED else ["dnsCacheSeconds=0"]
        self.helm("install", "raftkv", chart, "--set", ",".join([*ONE_HOST, *cache, *values]))

    def upgrade(self, *values, options=()):
        output(self.attempt_upgrade(*values, options=options))

    def attempt_upgrade(self, *values, options=()):
        return self.attempt_helm("upgrade", "raftkv", CHART, "--reuse-values", "--set", ",".join(values), *options)

    def uninstall(self):
        self.helm("uninstall", "raftkv")
        until("no pod is left", lambda: all(pod.is_gone for pod in self.all_pods))

    def history(self):
        """Returns all the pods that have run a node."""
        return [pod for pod in self.all_pods if "subdomain" in pod.manifest["spec"]]

    def pods(self):
        """Returns the current pods by node id."""
        return {int(pod.name.rsplit("-", 1)[1]): pod for pod in self.history() if not pod.is_gone}

    def await_pods(self, count):
        until(f"{count} pods", lambda: sorted(self.pods()) == list(range(count)))

    def await_rollout(self):
        run("kubectl", "--namespace", self.namespace, "rollout", "status", "statefulset/raftkv", timeout=600)

    def await_healthy(self, count):
        self.await_pods(count)
        self.await_rollout()
        until(f"{count} ready pods", lambda: [pod.is_ready for pod in self.pods().values()] == [True] * count)
        self.client.await_healthy(count)

    def attempt(self, *args, stdin=""):
        return attempt(
            "kubectl", "--namespace", self.namespace, "exec", "-i", "raftkv-0", "--", "/raftkv", *args, stdin=stdin
        )

    def execute(self, *args, **options):
        return output(self.attempt(*args, **options))

    def evict(self, node):
        return attempt(
            "kubectl",
            "create",
            "--raw",
            f"/api/v1/namespaces/{self.namespace}/pods/raftkv-{node}/eviction",
            "-f",
            "-",
            stdin=json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"raftkv-{node}"}}),
        )

    def create_claim(self, name):
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}
        self.kubectl("create", "--filename=-", stdin=json.dumps(claim))

    def directory_of(self, claim):
        """A claim has a directory once a pod has used it."""
        volume = self.kubectl("get", "pvc", claim, "--output=jsonpath={.spec.volumeName}")
        return Path(self.kubectl("get", "pv", volume, "--output=jsonpath={.spec.local.path}"))

    def claims(self):
        return sorted(name.split("/")[1] for name in self.kubectl("get", "pvc", "-o", "name").split())

    def back_up(self):
        """Runs the CronJob once. Its first attempt must succeed. Returns the log."""
        job = f"backup-{next(self.jobs)}"
        self.kubectl("create", "job", job, "--from=cronjob/raftkv-backup")
        self.kubectl("wait", "--for=condition=Complete", f"job/{job}", "--timeout=120s")
        same(self.kubectl("get", f"job/{job}", "--output=jsonpath={.status.failed}"), "")
        return self.kubectl("logs", f"job/{job}")

    def assert_no_crashes(self, exempt=()):
        """Checks that each pod's node ran once, and exited with 0 if it was stopped."""
        pods = [pod for pod in self.history() if pod not in exempt]
        same({pod: pod.exit_codes for pod in pods if pod.exit_codes != ([0] if pod.is_gone else [])}, {})
