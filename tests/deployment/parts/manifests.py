"""Has kube-apiserver validate the rendered manifests strictly, and under the `restricted` Pod Security Standard."""
import json, re
from parts.chart import ALERTS, DIGEST, OTHER_ZONE, VALID, render
from release import create_namespace
from support import attempt, check, refused, run, same, until


def record(**fields):
    return {"type": "object", "properties": fields}


def array(item):
    return {"type": "array", "items": item}


# The fields of the Prometheus operator's resources that the chart uses.
TEXT = {"type": "string"}
MAP = {"type": "object", "additionalProperties": TEXT}
KEY = record(name=TEXT, key=TEXT)
CUSTOM_RESOURCES = {
    "ServiceMonitor": record(selector=record(matchLabels=MAP), endpoints=array(record(
        port=TEXT, path=TEXT, interval=TEXT, scheme=TEXT, basicAuth=record(username=KEY, password=KEY),
        relabelings=array(record(action=TEXT, targetLabel=TEXT, replacement=TEXT, sourceLabels=array(TEXT))),
        tlsConfig=record(serverName=TEXT, ca=record(secret=KEY), cert=record(secret=KEY), keySecret=KEY)))),
    "PrometheusRule": record(groups=array(record(name=TEXT, rules=array(record(alert=TEXT, expr=TEXT, labels=MAP, annotations=MAP, **{"for": TEXT}))))),
}
VALIDATE = ["kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--output=json", "--filename=-"]


def define_custom_resources():
    for kind, spec in CUSTOM_RESOURCES.items():
        group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
        run("kubectl", "create", "--filename=-", stdin=json.dumps({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{group}"},
            "spec": {"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
                     "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": record(spec=spec)}}]}}))
        until(f"{kind} is served", lambda: run("kubectl", "get", "--raw", f"/apis/{group}/v1/{plural}"))


def validate(text):
    """Returns the objects as the API server would store them."""
    return [json.loads(document) for document in re.findall(r"^\{.*?^\}", run(*VALIDATE, stdin=text), re.M | re.S)]


def test(work):
    define_custom_resources()
    create_namespace("valid")

    with check(f"kube-apiserver accepts the manifests of {len(VALID)} sets of values"):
        objects = {name: validate(render(values, "valid")) for name, values in VALID.items()}
        kinds = {item["kind"]: item for item in objects["everything"]}
        same(sorted(kinds), "CronJob NetworkPolicy Pod PodDisruptionBudget PrometheusRule Service ServiceMonitor StatefulSet".split())

    with check("it accepts the pods that the StatefulSets would create"):
        for (stateful_set,) in ([item for item in items if item["kind"] == "StatefulSet"] for items in objects.values()):
            template = stateful_set["spec"]["template"]
            template["spec"].setdefault("volumes", []).append({"name": "data", "persistentVolumeClaim": {"claimName": "data"}})
            validate(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"] | {"name": "node", "namespace": "valid"},
                                 "spec": template["spec"]}))

    with check("it refuses misspelt fields and a privileged pod"):
        text = render(VALID["everything"], "valid")
        refused(attempt(*VALIDATE, stdin=text.replace("minReadySeconds", "minReadySecond")), "unknown field")
        refused(attempt(*VALIDATE, stdin=text.replace("keySecret", "keySecrets")), "unknown field")
        refused(attempt(*VALIDATE, stdin=text.replace("allowPrivilegeEscalation: false", "allowPrivilegeEscalation: true")), "PodSecurity")

    with check("the PrometheusRule has the rules of alerts.yml"):
        rules = [rule for group in kinds["PrometheusRule"]["spec"]["groups"] for rule in group["rules"]]
        same([(rule["alert"], rule["expr"]) for rule in rules], re.findall(r"alert: (.*)\n(?:\s*#.*\n)*\s*expr: (.*)", ALERTS.read_text()))

    with check("the values for the image, the user, the affinity, the variables and the service reach their objects"):
        pod = kinds["StatefulSet"]["spec"]["template"]["spec"]
        apart = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        same((apart[0], apart[1]["topologyKey"], pod["securityContext"]["runAsUser"]), (OTHER_ZONE, "kubernetes.io/hostname", 1000650000))
        variables = {variable["name"]: variable for variable in pod["containers"][0]["env"]}
        same((variables["RAFTKV_LISTEN_ETCD"]["value"], "valueFrom" in variables["RAFTKV_NAME"]), ("[::]:2379", True))
        platform = {(item["kind"], item["metadata"]["name"]): item["spec"] for item in objects["platform"]}
        pod = platform["StatefulSet", "db-raftkv"]["template"]["spec"]
        same((pod["containers"][0]["image"], "runAsUser" in pod["securityContext"]), (f"raftkv@{DIGEST}", False))
        same(platform["Service", "db-raftkv"]["type"], "LoadBalancer")

    with check("each service port is the port of its container"):
        ports = {port["name"]: port["containerPort"] for port in kinds["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["ports"]}
        for service in (item for item in objects["everything"] if item["kind"] == "Service"):
            same([port["port"] for port in service["spec"]["ports"]], [ports[port["targetPort"]] for port in service["spec"]["ports"]])
