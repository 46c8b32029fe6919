"""Stands in for the scheduler, the kubelet, the volume provisioner and the cluster's DNS: runs the API server's pods as processes.

A service's name resolves to one of its ready pods, because there is no kube-proxy. Scheduling constraints and network policies are ignored.
"""
import base64, datetime, os, random, tempfile, threading, time
from clients import http_get
from container import Container
from control_plane import HOST
from support import background, same

DOMAIN = "cluster.local"
GONE = (404, 409)


class Kubelet:
    def __init__(self, work, control, network, image):
        self.work, self.control, self.network, self.image = work, control, network, image
        self.pods = {}  # by uid, including the deleted ones
        (work / "volumes").mkdir()
        background(self.synchronize)

    def synchronize(self):
        while True:
            listed = {pod["metadata"]["uid"]: pod for pod in self.control.items("/api/v1/pods")}
            for uid, manifest in listed.items():
                if uid not in self.pods and "deletionTimestamp" not in manifest["metadata"]:
                    self.pods[uid] = Pod(self, manifest)
            for uid, pod in self.pods.items():
                if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                    pod.deleted.set()
            self.network.records = self.dns_records()
            time.sleep(0.4)

    def dns_records(self):
        records = {}
        for endpoint_slice in self.control.items("/apis/discovery.k8s.io/v1/endpointslices"):
            labels = endpoint_slice["metadata"]["labels"]
            service = f"{labels['kubernetes.io/service-name']}.{endpoint_slice['metadata']['namespace']}.svc.{DOMAIN}"
            ready = [endpoint for endpoint in endpoint_slice.get("endpoints") or [] if endpoint["conditions"]["ready"]]
            if "service.kubernetes.io/headless" in labels:
                records[service] = [endpoint["addresses"][0] for endpoint in ready]
                records |= {f"{endpoint['hostname']}.{service}": endpoint["addresses"] for endpoint in ready if "hostname" in endpoint}
            elif ready:
                records[service] = random.choice(ready)["addresses"]
        return records

    def history(self, namespace):
        """Returns all pods that the namespace has had, oldest first."""
        return [pod for pod in list(self.pods.values()) if pod.namespace == namespace]

    def claim_directory(self, namespace, name):
        """Returns the claim's volume, or None while the claim is missing or being deleted."""
        claim = self.control.api("GET", f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}", tolerate=GONE)
        if claim and "deletionTimestamp" not in claim["metadata"]:
            directory = self.work / "volumes" / claim["metadata"]["uid"]
            (directory / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
            return directory


class Pod:
    def __init__(self, kubelet, manifest):
        self.kubelet, self.api, self.spec = kubelet, kubelet.control.api, manifest["spec"]
        self.name, self.namespace, self.uid = (manifest["metadata"][key] for key in ("name", "namespace", "uid"))
        self.path = f"/api/v1/namespaces/{self.namespace}/pods/{self.name}"
        self.log = kubelet.work / "logs" / f"{self.namespace}.{self.name}.{len(kubelet.pods)}.log"
        self.deleted = threading.Event()
        self.container = self.interface = self.reported = None
        self.volumes, self.ready = {}, False
        self.exit_codes = []  # of each run of the main container, and of failed init containers
        self.thread = background(self.run)

    def run(self):
        if self.await_claims():
            self.api("POST", f"{self.path}/binding", {"metadata": {"name": self.name, "uid": self.uid}, "target": {"name": HOST}}, tolerate=GONE)
            self.write_secrets()
            subdomain = self.spec.get("subdomain")
            self.interface = self.kubelet.network.attach(f"{self.name}.{subdomain}.{self.namespace}.svc.{DOMAIN}" if subdomain else self.name)
            self.report("Pending")
            (main,) = self.spec["containers"]
            succeeded = all(self.run_container(init, "Pending") for init in self.spec.get("initContainers", [])) and self.run_container(main, "Running")
            self.interface.remove()
            self.report("Succeeded" if succeeded else "Failed")
        self.deleted.wait()
        self.api("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}, tolerate=GONE)

    def await_claims(self):
        for volume in self.spec.get("volumes", []):
            if claim := volume.get("persistentVolumeClaim"):
                while not (directory := self.kubelet.claim_directory(self.namespace, claim["claimName"])):
                    if self.deleted.wait(0.4):
                        return False
                os.chown(directory, 0, self.spec["securityContext"]["fsGroup"])
                directory.chmod(0o2775)
                self.volumes[volume["name"]] = directory
            elif "emptyDir" in volume:
                directory = self.volumes[volume["name"]] = self.kubelet.work / "volumes" / f"{self.uid}-{volume['name']}"
                directory.mkdir()
                directory.chmod(0o777)
        return True

    def secret(self, name):
        return {key: base64.b64decode(value) for key, value in self.api("GET", f"/api/v1/namespaces/{self.namespace}/secrets/{name}")["data"].items()}

    def write_secrets(self):
        """Writes or updates the secret volumes as the kubelet does: each file is a link through `..data`, which is replaced atomically."""
        for volume in self.spec.get("volumes", []):
            if not (source := volume.get("secret") or volume.get("projected")):
                continue
            directory = self.volumes.setdefault(volume["name"], self.kubelet.work / "volumes" / f"{self.uid}-{volume['name']}")
            directory.mkdir(exist_ok=True)
            version = directory / os.path.basename(tempfile.mkdtemp(prefix="..", dir=directory))
            version.chmod(0o755)
            for part in [entry["secret"] for entry in source.get("sources", [])] or [source]:
                data = self.secret(part.get("secretName") or part["name"])
                for item in part.get("items") or [{"key": key, "path": key} for key in data]:
                    file = version / item["path"]
                    file.write_bytes(data[item["key"]])
                    os.chown(file, 0, self.spec["securityContext"]["fsGroup"])
                    file.chmod(source["defaultMode"])
                    if not (directory / file.name).is_symlink():
                        (directory / file.name).symlink_to(f"..data/{file.name}")
            (directory / "..new").symlink_to(version.name)
            (directory / "..new").rename(directory / "..data")

    def create_container(self, spec):
        def value(variable):
            reference = variable.get("valueFrom", {}).get("secretKeyRef")
            return self.secret(reference["name"])[reference["key"]].decode() if reference else variable.get("value", "")
        image, security = self.kubelet.image, self.spec["securityContext"]
        same(self.spec["enableServiceLinks"], False)  # their variables are not simulated
        return Container(image, self.interface, self.log, argv=spec.get("command", image.entrypoint) + spec.get("args", image.command),
                         env={variable["name"]: value(variable) for variable in spec.get("env", [])},
                         mounts=[(self.volumes[m["name"]], m["mountPath"], m.get("readOnly", False)) for m in spec.get("volumeMounts", [])],
                         user=security["runAsUser"], groups=[security["runAsGroup"], security["fsGroup"]],
                         read_only=spec["securityContext"]["readOnlyRootFilesystem"], memory=size(spec["resources"].get("limits", {}).get("memory")),
                         search=[f"{self.namespace}.svc.{DOMAIN}", f"svc.{DOMAIN}", DOMAIN])

    def run_container(self, spec, phase):
        """Runs a container until its restart policy or the pod's deletion ends it. Returns whether it succeeded."""
        self.container = self.create_container(spec)
        while not self.deleted.is_set():
            self.container.start()
            code = self.supervise(spec, phase)
            if phase == "Pending" and code == 0:
                return True
            self.exit_codes.append(code)
            self.report(phase)
            if self.spec["restartPolicy"] == "Never" or self.deleted.wait(2):
                return code == 0
        return False

    def supervise(self, spec, phase):
        """Probes the running container, and returns its exit code."""
        startup, liveness, readiness = (Probe(spec, kind, self.interface.address) for kind in ("startupProbe", "livenessProbe", "readinessProbe"))
        while self.container.exit_code() is None and not self.deleted.wait(0.1):
            for probe in [liveness, readiness] if startup.passing else [startup]:
                probe.run_if_due()
            if startup.failed or liveness.failed:
                break
            self.report(phase, ready=phase == "Running" and startup.passing and readiness.passing)
        if self.container.exit_code() is None and "lifecycle" in spec:
            time.sleep(spec["lifecycle"]["preStop"]["sleep"]["seconds"])
        return self.container.stop(self.spec["terminationGracePeriodSeconds"])

    def report(self, phase, ready=False):
        self.ready = ready
        if self.reported != (phase, ready):
            self.reported = (phase, ready)
            now = datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")
            status = {"phase": phase, "podIP": self.interface.address, "podIPs": [{"ip": self.interface.address}],
                      "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}]}
            # 422 means that another pod has taken the name.
            self.api("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status}, tolerate=(*GONE, 422))


class Probe:
    def __init__(self, container, kind, address):
        self.spec, self.due, self.failures = container.get(kind), 0, 0
        self.passing, self.failed = not self.spec, False
        if self.spec:
            port = {port["name"]: port["containerPort"] for port in container["ports"]}[self.spec["httpGet"]["port"]]
            self.url = f"{self.spec['httpGet']['scheme'].lower()}://{address}:{port}{self.spec['httpGet']['path']}"

    def run_if_due(self):
        if self.spec and time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            succeeded = 200 <= http_get(self.url, timeout=self.spec["timeoutSeconds"])[0] < 400
            self.failures = 0 if succeeded else self.failures + 1
            self.failed = self.failures >= self.spec["failureThreshold"]
            self.passing = succeeded or self.passing and not self.failed


def size(quantity):
    return quantity and int(quantity[:-2]) << {"Mi": 20, "Gi": 30}[quantity[-2:]]
