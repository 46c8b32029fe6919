"""Lints, renders and packages the chart, and checks that it refuses invalid values. This needs only helm."""
import json, re, shutil, tarfile
from support import CHART, REPOSITORY, attempt, check, refused, run, same

IMAGE = {"image": {"repository": "raftkv", "tag": "test"}}
PLAIN = IMAGE | {"insecure": True}
TLS = IMAGE | {"tls": {"secretName": "nodes"}}
ON = {"enabled": True}
BACKUP = {"backup": ON | {"claimName": "backups"}}
DIGEST = "sha256:" + "0" * 64
OTHER_ZONE = {"topologyKey": "topology.kubernetes.io/zone", "labelSelector": {"matchLabels": {"app": "other"}}}
UPLOAD = {"image": "rclone", "args": ["copy", "/backups", "store:backups"], "volumeMounts": [{"name": "scratch", "mountPath": "/tmp"}]}
VALID = {
    "platform": PLAIN | {"userId": "platform", "image": {"repository": "raftkv", "digest": DIGEST}, "service": {"type": "LoadBalancer"},
                         "backup": ON | {"upload": UPLOAD, "volumes": [{"name": "scratch", "emptyDir": {}}]}},
    "plain": PLAIN,
    "tls": TLS,
    "single": PLAIN | {"replicas": 1, "founders": 1, "spreadOverHosts": "preferred", "networkPolicy": {"enabled": False}},
    "stopped": PLAIN | {"replicas": 0},
    "archive": PLAIN | {"archive": ON | {"claimName": "archive"}},
    "archive in S3": TLS | {"client": {"tlsSecretName": "admin"},
                            "archive": ON | {"location": "s3://b/p", "recipients": ["age1a"], "keep": "30d", "secretName": "s3", "caConfigMapName": "ca"}},
    "restore": TLS | {"restore": {"file": "a backup.snap", "options": ["--bump-revision=0"]}, "backup": {"claimName": "backups"}},
    "restore from S3": PLAIN | {"restore": {"file": "s3://b/p", "identitySecretName": "age"}, "archive": {"secretName": "s3", "caConfigMapName": "ca"}},
    "passwords": IMAGE | BACKUP | {"tls": {"secretName": "nodes", "clientCerts": "optional"}, "client": {"loginSecretName": "admin"},
                                   "serviceMonitor": ON | {"loginSecretName": "prometheus"}},
    "accept": PLAIN | BACKUP | {"tls": {"secretName": "nodes", "mode": "accept"}, "serviceMonitor": ON},
    "everything": TLS | BACKUP | {
        "image": {"repository": "raftkv", "tag": 20260101, "pullSecrets": ["registry"]}, "replicas": 7, "founders": 5, "fullnameOverride": "n" * 45,
        "redis": ON, "redisCluster": ON, "etcd": ON | {"port": 2379}, "clusterDomain": "example.test", "listenHost": "[::]", "storage": {"className": "ssd"},
        "settings": {"election-timeout": "2s", "snapshot-log-bytes": 100000000, "direct-io": False}, "client": {"tlsSecretName": "admin"},
        "nodeSelector": {"disk": "ssd"}, "tolerations": [{"key": "storage", "operator": "Exists"}], "priorityClassName": "system-cluster-critical",
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [OTHER_ZONE]}}, "userId": 1000650000,
        "extraEnv": [{"name": "RAFTKV_NAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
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
    (PLAIN | {"settings": {"election-timout": "2s"}}, "settings.election-timout is not a setting"),
    (PLAIN | {"extraEnv": [{"name": "RAFTKV_PEERS", "value": ""}]}, "extraEnv has RAFTKV_PEERS"),
    (PLAIN | {"etcd": {"port": 7400}}, "etcd.port"),
    (PLAIN | {"service": {"sessionAffinity": "none"}}, "sessionAffinity"),
    (PLAIN | {"userId": 0}, "userId"),
    (PLAIN | {"image": {"repository": "raftkv", "digest": "latest"}}, "digest"),
    (PLAIN | {"backup": ON | {"upload": {"args": ["copy"]}}}, "set backup.upload.image"),
    (PLAIN | {"fullnameOverride": "n" * 46}, "at most 45"),
    (PLAIN | {"backup": ON}, "set backup.claimName"),
    (PLAIN | {"backup": {"keep": 0}}, "keep"),
    (PLAIN | BACKUP | {"restore": {"file": "a"}, "replicas": 5}, "replicas to equal founders"),
    (PLAIN | {"restore": {"file": "s3://b/p"}}, "archive.secretName"),
    (PLAIN | {"archive": ON}, "either archive.location"),
    (PLAIN | {"archive": ON | {"location": "s3://b"}}, "archive.recipients"),
    (TLS | {"archive": ON | {"claimName": "archive"}}, "set client.tlsSecretName"),
    (TLS | BACKUP, "set client.tlsSecretName"),
    (TLS | {"serviceMonitor": ON}, "set serviceMonitor.tlsSecretName"),
]
ALERTS = REPOSITORY / "packaging/monitoring/alerts.yml"


def render(values, namespace="default", chart=CHART):
    return run("helm", "template", "db", chart, "--namespace", namespace, "--values", "-", stdin=json.dumps(values))


def test(work):
    with check(f"{len(VALID)} sets of values pass the linter and render"):
        for values in VALID.values():
            run("helm", "lint", "--strict", CHART, "--values", "-", stdin=json.dumps(values))
            render(values)

    with check(f"{len(INVALID)} sets of values are refused"):
        for values, reason in INVALID:
            refused(attempt("helm", "template", "db", CHART, "--values", "-", stdin=json.dumps(values)), reason)

    with check("`replicas` changes nothing else but its check"):
        same(render(TLS | {"replicas": 5}), render(TLS).replace("replicas: 3", "replicas: 5").replace('below","3"', 'below","5"'))

    with check("the values that an earlier chart lacks may be missing, as after --reuse-values"):
        later = dict.fromkeys(["enabled", "extraEnv", "userId", "affinity", "dnsCacheSeconds"]) | {
            "image": IMAGE["image"] | {"digest": None}, "etcd": ON | {"port": None}, "service": {"type": None, "sessionAffinity": None},
            "backup": BACKUP["backup"] | {"upload": None, "volumes": None}, "restore": {"file": "a", "options": None}}
        same(render(PLAIN | later), render(PLAIN | BACKUP | {"etcd": ON, "restore": {"file": "a"}}))

    with check("only the init container of a restore from S3 gets the credentials and the secret key"):
        init, node = render(VALID["restore from S3"]).split("initContainers:")[1].split("volumes:")[0].split("containers:")
        needed = ['"restore","s3://b/p","--identity=', "secretRef", "AWS_CA_BUNDLE", "name: s3-ca", "name: identity"]
        same([(part in init, part in node) for part in needed], [(True, False)] * len(needed))

    with check("the archiver has its service account, and the nodes have it only during a restore from S3"):
        role = PLAIN | {"archive": ON | {"location": "s3://b/p", "unencrypted": True, "serviceAccount": {"create": True, "name": "s3"}}}
        for restore, expected in [("", ["default", "s3"]), ("s3://b/p", ["s3", "s3"])]:
            same(sorted(re.findall(r'serviceAccountName: "(.*)"', render(role | {"restore": {"file": restore}}))), expected)

    with check("the nodes expect the chart's archive beside those of the settings"):
        spaced = PLAIN | {"archive": ON | {"location": "s3://b/my archive", "unencrypted": True}}
        for others, expected in [({}, []), ({"archives": "a, b c"}, ["a", "b", "c"]), ({"archives": '["/mnt/a b"]'}, ["/mnt/a b"])]:
            for values, own in [(VALID["archive"], "/archive"), (spaced, "s3://b/my archive")]:
                [value] = re.findall(r'RAFTKV_ARCHIVES, value: (".*")', render(values | {"settings": others}))
                same(json.loads(value), json.dumps([own, *expected], separators=(",", ":")))

    with check("the service has affinity for Redis clients unless the value says otherwise, and the notes then name AWS"):
        # `helm template` leaves out the notes, so a copy of the chart renders them as an object.
        chart = shutil.copytree(CHART, work / "with-notes")
        notes = (CHART / "templates/NOTES.txt").read_text()
        (chart / "templates/notes.yaml").write_text('{{- define "notes" }}' + notes + '{{ end }}\nnotes: {{ include "notes" . | toJson }}')
        for redis, service, expected, has_note in [
                (False, {"type": "LoadBalancer"}, [], False),
                (True, {}, ["ClientIP"], False),
                (True, {"type": "LoadBalancer"}, ["ClientIP"], True),
                (True, {"type": "LoadBalancer", "sessionAffinity": None}, ["ClientIP"], True),
                (True, {"type": "LoadBalancer", "sessionAffinity": "None"}, ["None"], False),
                (False, {"type": "LoadBalancer", "sessionAffinity": "ClientIP"}, ["ClientIP"], True)]:
            text = render(PLAIN | {"redis": {"enabled": redis}, "service": service}, chart=chart)
            same((re.findall(r"sessionAffinity: (.*)", text), "service.sessionAffinity=None" in text), (expected, has_note))

    with check("`extraEnv` may name another directory for temporary files"):
        same(render(PLAIN | {"extraEnv": [{"name": "TMPDIR", "value": "/dev/shm"}]}).count("TMPDIR"), 1)

    with check("a parent chart turns it on and off"):
        parent = work / "parent"
        shutil.copytree(CHART, parent / "charts/raftkv")
        dependency = {"name": "raftkv", "version": "*", "condition": "raftkv.enabled"}
        (parent / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": [dependency]}))
        values = PLAIN | {"settings": {"log": "warn"}}
        same(["StatefulSet" in render({"raftkv": values | {"enabled": enabled}}, chart=parent) for enabled in (True, False)], [True, False])

    with check("numbers keep their digits"):
        text = render(VALID["everything"])
        assert '"raftkv:20260101"' in text and 'RAFTKV_SNAPSHOT_LOG_BYTES, value: "100000000"' in text, text

    with check("the packaged chart contains the alert rules"):
        run("helm", "package", CHART, "--destination", work)
        (package,) = work.glob("raftkv-*.tgz")
        with tarfile.open(package) as archive:
            same(archive.extractfile("raftkv/files/alerts.yml").read(), ALERTS.read_bytes())
        same(render(VALID["everything"], chart=package), text)

    with check("the chart's page names every top-level value"):
        page = (REPOSITORY / "docs/operating/kubernetes.md").read_text()
        same([key for key in re.findall(r"^(\w+):", (CHART / "values.yaml").read_text(), re.M) if not re.search(rf"`{key}\b", page)], [])
