"""A real kube-apiserver that stores its objects in raftkv, and a real kube-controller-manager. Both use the test's own loopback."""
import http.client, json, os, secrets, ssl, subprocess
from support import run, until

PORT = 6443
HOST = "host-0"
CONTROLLERS = "statefulset job endpointslice disruption garbage-collector serviceaccount persistentvolumeclaim-protection".split()


class ControlPlane:
    def __init__(self, work, binary):
        self.logs, self.token = work / "logs", secrets.token_hex(16)
        self.tls = ssl._create_unverified_context()  # kube-apiserver signs its own certificate
        directory = work / "control-plane"
        directory.mkdir()
        run("openssl", "genrsa", "-out", directory / "accounts.key", "2048")
        (directory / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        kubeconfig = directory / "kubeconfig"
        kubeconfig.touch(0o600)
        kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test", "users": [{"name": "admin", "user": {"token": self.token}}],
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{PORT}", "insecure-skip-tls-verify": True}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}]}))
        os.environ["KUBECONFIG"] = str(kubeconfig)

        self.spawn("store", binary, "serve", "--id=0", f"--data={directory}/store", "--peers=0=127.0.0.1:2374/127.0.0.1:2375",
                   "--listen-etcd=127.0.0.1:2379")
        self.spawn("kube-apiserver", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
                   "--advertise-address=127.0.0.1", f"--secure-port={PORT}", "--endpoint-reconciler-type=none", f"--cert-dir={directory}/certs",
                   f"--token-auth-file={directory}/tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.89.0.0/24",
                   f"--service-account-issuer=https://127.0.0.1:{PORT}", f"--service-account-key-file={directory}/accounts.key",
                   f"--service-account-signing-key-file={directory}/accounts.key")
        until("kube-apiserver is ready", self.is_ready, 180)
        self.spawn("kube-controller-manager", "kube-controller-manager", f"--kubeconfig={kubeconfig}", "--secure-port=0", "--leader-elect=false",
                   f"--flex-volume-plugin-dir={directory}/flex", "--controllers=" + ",".join(f"{name}-controller" for name in CONTROLLERS))
        self.api("POST", "/api/v1/nodes", {"metadata": {"name": HOST}})

    def spawn(self, name, *argv):
        """Starts a server. It ends with the test's PID namespace."""
        with open(self.logs / f"{name}.log", "ab") as log:
            subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_ready(self):
        try:
            return self.call("GET", "/readyz")[0] == 200
        except (OSError, http.client.HTTPException):
            return False

    def call(self, method, path, body=None):
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=self.tls, timeout=60)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection.request(method, path, body and json.dumps(body), {"Authorization": f"Bearer {self.token}", "Content-Type": kind})
        reply = connection.getresponse()
        text = reply.read().decode()
        connection.close()
        return reply.status, json.loads(text) if text.startswith("{") else text

    def api(self, method, path, body=None, tolerate=()):
        code, reply = self.call(method, path, body)
        assert code < 300 or code in tolerate, f"{method} {path}: {code} {str(reply)[:500]}"
        return reply if code < 300 else None

    def items(self, path):
        return self.api("GET", path)["items"]

    def create_namespace(self, name):
        """Creates a namespace that admits only pods that meet the `restricted` Pod Security Standard."""
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.api("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        until("the default service account", lambda: self.api("GET", f"/api/v1/namespaces/{name}/serviceaccounts/default"))
