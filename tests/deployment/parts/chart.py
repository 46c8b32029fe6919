"""Lints, renders and packages the chart, and checks that it refuses invalid values. This needs only helm."""
import json, re, tarfile
from support import CHART, REPOSITORY, attempt, check, refused, run, same

IMAGE = {"image": {"repository": "raftkv", "tag": "test"}}
PLAIN = IMAGE | {"insecure": True}
TLS = IMAGE | {"tls": {"secretName": "nodes"}}
ON = {"enabled": True}
BACKUP = {"backup": ON | {"claimName": "backups"}}
VALID = {
    "plain": PLAIN,
    "tls": TLS,
    "single": PLAIN | {"replicas": 1, "founders": 1, "spreadOverHosts": "preferred", "networkPolicy": {"enabled": False}},
    "stopped": PLAIN | {"replicas": 0},
    "restore": TLS | {"restore": {"file": "a backup.snap"}, "backup": {"claimName": "backups"}},
    "passwords": IMAGE | BACKUP | {"tls": {"secretName": "nodes", "clientCerts": "optional"}, "client": {"loginSecretName": "admin"},
                                   "serviceMonitor": ON | {"loginSecretName": "prometheus"}},
    "accept": PLAIN | BACKUP | {"tls": {"secretName": "nodes", "mode": "accept"}, "serviceMonitor": ON},
    "everything": TLS | BACKUP | {
        "image": {"repository": "raftkv", "tag": 20260101, "pullSecrets": ["registry"]}, "replicas": 7, "founders": 5, "fullnameOverride": "n" * 45,
        "redis": ON, "redisCluster": ON, "etcd": ON, "clusterDomain": "example.test", "listenHost": "[::]", "storage": {"className": "ssd"},
        "settings": {"election-timeout": "2s", "snapshot-log-bytes": 100000000, "direct-io": False}, "client": {"tlsSecretName": "admin"},
        "nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "storage", "operator": "Exists"}], "priorityClassName": "system-cluster-critical",
        "podLabels": {"team": "a"}, "podAnnotations": {"note": "1"}, "service": {"annotations": {"note": "true"}},
        "networkPolicy": {"from": [{"namespaceSelector": {"matchLabels": {"team": "a"}}}]},
        "serviceMonitor": ON | {"tlsSecretName": "prometheus", "labels": {"release": "a"}}, "prometheusRule": ON | {"labels": {"release": "a"}}},
}
INVALID = [
    ({"insecure": True}, "set image.repository"),
    (IMAGE, "or set insecure=true"),
    (IMAGE | {"tls": {"secretName": "nodes", "mode": "prefer"}}, "or set insecure=true"),
    (PLAIN | {"replicas": 2}, "less than founders"),
    (PLAIN | {"founders": 1}, "a single founder cannot grow"),
    (PLAIN | {"replica": 5}, "replica"),
    (PLAIN | {"replicas": "three"}, "replicas"),
    (PLAIN | {"resources": {"limits": None}}, "limits"),
    (PLAIN | {"settings": {"peers": "0=a:1/a:2"}}, "settings.peers is set by the chart"),
    (PLAIN | {"fullnameOverride": "n" * 46}, "at most 45"),
    (PLAIN | {"backup": ON}, "set backup.claimName"),
    (PLAIN | {"backup": {"keep": 0}}, "keep"),
    (PLAIN | BACKUP | {"restore": {"file": "a"}, "replicas": 5}, "replicas to equal founders"),
    (TLS | BACKUP, "set client.tlsSecretName"),
    (TLS | {"serviceMonitor": ON}, "set serviceMonitor.tlsSecretName"),
]
ALERTS = REPOSITORY / "packaging/monitoring/alerts.yml"


def render(values, namespace="default", chart=CHART):
    return run("helm", "template", "db", chart, "--namespace", namespace, "--values", "-", stdin=json.dumps(values))


def test(world):
    with check(f"{len(VALID)} sets of values pass the linter and render"):
        for values in VALID.values():
            run("helm", "lint", "--strict", CHART, "--values", "-", stdin=json.dumps(values))
            render(values)

    with check(f"{len(INVALID)} sets of values are refused"):
        for values, reason in INVALID:
            refused(attempt("helm", "template", "db", CHART, "--values", "-", stdin=json.dumps(values)), reason)

    with check("`replicas` changes nothing else"):
        same(render(TLS | {"replicas": 5}), render(TLS).replace("replicas: 3", "replicas: 5"))

    with check("numbers keep their digits"):
        text = render(VALID["everything"])
        assert '"raftkv:20260101"' in text and 'RAFTKV_SNAPSHOT_LOG_BYTES, value: "100000000"' in text, text

    with check("the packaged chart contains the alert rules"):
        run("helm", "package", CHART, "--destination", world.work)
        (package,) = world.work.glob("raftkv-*.tgz")
        with tarfile.open(package) as archive:
            same(archive.extractfile("raftkv/files/alerts.yml").read(), ALERTS.read_bytes())
        same(render(VALID["everything"], chart=package), text)

    with check("the chart's page names every top-level value"):
        page = (REPOSITORY / "docs/operating/kubernetes.md").read_text()
        same([key for key in re.findall(r"^(\w+):", (CHART / "values.yaml").read_text(), re.M) if not re.search(rf"`{key}\b", page)], [])
