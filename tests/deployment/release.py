"""An installation of the chart in its own namespace, and the commands that an operator runs on it."""
import itertools, json
from clients import Client
from kubelet import DOMAIN
from support import CHART, attempt, output, run, same, until


class Release:
    def __init__(self, world, namespace):
        self.world, self.namespace, self.jobs = world, namespace, itertools.count()
        self.service = f"raftkv.{namespace}.svc.{DOMAIN}"
        self.domain = f"raftkv-nodes.{namespace}.svc.{DOMAIN}"
        self.client = Client(world.binary, endpoints=f"{self.service}:7400")
        world.kubelet.control.create_namespace(namespace)

    def kubectl(self, *args, stdin=""):
        return run("kubectl", "--namespace", self.namespace, *args, stdin=stdin)

    def helm(self, *args):
        return run("helm", "--namespace", self.namespace, *args)

    def install(self, *values):
        self.helm("install", "raftkv", CHART, "--set", ",".join(["image.repository=raftkv", "image.tag=test", *values]))

    def upgrade(self, *values, options=()):
        output(self.attempt_upgrade(*values, options=options))

    def attempt_upgrade(self, *values, options=()):
        return attempt("helm", "--namespace", self.namespace, "upgrade", "raftkv", CHART, "--reuse-values", "--set", ",".join(values), *options)

    def uninstall(self):
        self.helm("uninstall", "raftkv")
        self.await_pods(0)

    def history(self):
        """Returns all the pods that have run a node."""
        return [pod for pod in self.world.kubelet.history(self.namespace) if "subdomain" in pod.spec]

    def pods(self):
        """Returns the current pods by node id."""
        return {int(pod.name.rsplit("-", 1)[1]): pod for pod in self.history() if pod.thread.is_alive()}

    def await_pods(self, count):
        until(f"{count} pods", lambda: sorted(self.pods()) == list(range(count)))

    def await_healthy(self, count):
        self.await_pods(count)
        self.kubectl("rollout", "status", "statefulset/raftkv", "--timeout=240s")
        until(f"{count} ready pods", lambda: [pod.ready and not pod.deleted.is_set() for pod in self.pods().values()] == [True] * count)
        self.client.await_healthy(count)

    def attempt(self, *args, env=None):
        """Does what `kubectl exec raftkv-0 -- /raftkv ARGS` does."""
        return self.pods()[0].container.execute("/raftkv", *args, env=env)

    def execute(self, *args, **options):
        return output(self.attempt(*args, **options))

    def evict(self, node):
        return attempt("kubectl", "create", "--raw", f"/api/v1/namespaces/{self.namespace}/pods/raftkv-{node}/eviction", "-f", "-",
                       stdin=json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"raftkv-{node}"}}))

    def create_claim(self, name):
        spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.world.control.api("POST", f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec})
        return self.world.kubelet.claim_directory(self.namespace, name)

    def claims(self):
        return sorted(name.split("/")[1] for name in self.kubectl("get", "pvc", "-o", "name").split())

    def back_up(self):
        """Runs the CronJob once. Its first attempt must succeed. Returns its pod."""
        job = f"backup-{next(self.jobs)}"
        self.kubectl("create", "job", job, "--from=cronjob/raftkv-backup")
        finished = lambda: [pod for pod in self.world.kubelet.history(self.namespace) if pod.name.startswith(f"{job}-") and pod.exit_codes]
        pod = until("the job's pod exits", finished)[0]
        assert pod.exit_codes == [0], f"the backup exited with {pod.exit_codes}:\n{pod.log.read_text()}"
        self.kubectl("wait", "--for=condition=Complete", f"job/{job}", "--timeout=60s")
        return pod

    def assert_no_crashes(self, exempt=()):
        """Checks that each pod's node ran once, and exited with 0 if it was stopped."""
        same({pod.log.name: pod.exit_codes for pod in self.history() if pod not in exempt and pod.exit_codes != ([0] if pod.deleted.is_set() else [])}, {})
