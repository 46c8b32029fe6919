# docs/operating/kubernetes.md describes the procedures. You must set `image`, and either `tls.secretName` or `insecure`.

# For a parent chart, whose dependency has `condition: raftkv.enabled`. This chart does not read it.
enabled: true

image:
  # An image built from packaging/Containerfile.
  repository: ""
  tag: ""
  # Pins the image, as sha256:... The tag is then optional.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of secrets for the registry.
  pullSecrets: []

# The number of nodes. Raising it adds voters. Before you lower it, run `raftkv member remove` for the highest ids.
replicas: 3
# The number of nodes that form the cluster at the first start. Leave it unchanged when you add nodes.
founders: 3
# Whether the leader admits new pods by itself. Otherwise each one waits for `raftkv member add`.
admitNewNodes: true

# Serve without TLS. Anyone who can connect gets in.
insecure: false

tls:
  # A secret with tls.crt, tls.key and ca.crt, which all nodes share.
  secretName: ""
  # accept, prefer or require. The first two are steps in enabling TLS on a running cluster, and need `insecure`.
  mode: require
  # A DNS name that the nodes' certificate has, and no other certificate of its CA.
  clusterName: raftkv
  # required or optional.
  clientCerts: required

redis:
  # Port 7403, for plain and Sentinel clients.
  enabled: false
redisCluster:
  # Port 7404, for Redis Cluster clients.
  enabled: false
etcd:
  # The port for etcd clients and the HTTP API. It turns history on.
  enabled: false
  # Use 2379 for clients that expect etcd's port.
  port: 7405

# Further settings by their names in docs/reference/settings.md, such as `election-timeout: 2s`.
settings: {}
# Further variables of the nodes, in the form of a container's `env`.
extraEnv: []

# The user and group id of all pods. Choose it before the installation. `platform` leaves it to the platform, as OpenShift requires.
userId: 65532

# A node derives the capacity of the store from its memory limit: 1Gi holds 700 MiB. A CPU limit would delay heartbeats, so there is none.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# Each node's volume. Kubernetes does not allow changing these values after the installation.
storage:
  # Four times the keys and the history, plus 256 MiB.
  size: 10Gi
  # Empty means the default class. It must provide ext4 or XFS, not NFS.
  className: ""

# required: no two nodes run on one host. preferred: they may, as on a test cluster with one host.
spreadOverHosts: required
# The nodes' affinity. The rule of `spreadOverHosts` is added to it.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# Replaces the name of the StatefulSet and the client service, and the prefix of all other names.
fullnameOverride: ""
clusterDomain: cluster.local
# How long DNS may answer with the address of a pod that was replaced. A pod waits this long before it stops, and a rollout after each pod.
dnsCacheSeconds: 30
# Use "[::]" if pods have IPv6 addresses.
listenHost: 0.0.0.0

service:
  # ClusterIP, NodePort or LoadBalancer. Only etcd clients and plain Redis clients can work from outside.
  type: ClusterIP
  # ClientIP or None. Empty means ClientIP if `redis.enabled` is set, because a SCAN cursor belongs to one node, and otherwise None.
  # A LoadBalancer on AWS needs None, because AWS's controller refuses one with affinity.
  sessionAffinity: ""
  annotations: {}

networkPolicy:
  # Opens the peer port only to the nodes.
  enabled: true
  # NetworkPolicy peers that may use the other ports, besides the pods of this release. Empty means everyone.
  from: []

# The credentials of the backup job, of `helm test`, and of the check before `replicas` is lowered. Backups need admin permission on all keys.
client:
  # A secret with a client's tls.crt and tls.key.
  tlsSecretName: ""
  # A secret with `username` and `password`.
  loginSecretName: ""

backup:
  enabled: false
  # An existing PersistentVolumeClaim, which therefore outlives the release. It is optional with `upload`.
  claimName: ""
  schedule: "17 * * * *"
  # The number of backups to keep.
  keep: 48
  # A backup that runs for longer fails, so that it cannot block later ones.
  timeoutSeconds: 3000
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # A container that runs after each backup, and finds the files in /backups. It needs at least an `image`.
  upload: {}
  # Further volumes, which that container can mount.
  volumes: []

# The continuous backup. The nodes expect it, so `raftkv status` and the alert notice an archiver that never starts.
archive:
  enabled: false
  # Either s3://BUCKET/PREFIX, or an existing PersistentVolumeClaim.
  location: ""
  claimName: ""
  # Public keys from `age-keygen`. S3 needs at least one, unless `unencrypted` is true.
  recipients: []
  unencrypted: false
  every: 5s
  # A time such as 30d. Without one, nothing is deleted.
  keep: ""
  # A secret whose keys become variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.
  secretName: ""
  # A ConfigMap with the key ca.crt, for a store with a private CA.
  caConfigMapName: ""
  # The account for IRSA or Pod Identity: an existing one, or one that the chart creates, by default with the archiver's name.
  # During a restore from S3, the nodes' pods have it too.
  serviceAccount:
    create: false
    name: ""
    # IRSA needs eks.amazonaws.com/role-arn.
    annotations: {}
  # Use the role of the EC2 instance instead.
  instanceRole: false
  resources:
    requests: {cpu: 100m, memory: 200Mi}

restore:
  # A file on `backup.claimName` from which the nodes fill their empty volumes. Unset it once they are ready.
  # For an archive, this is "." on that claim, or s3://BUCKET/PREFIX with the login and the CA under `archive`.
  # An archive needs --line and --at in `options`, because the restored cluster adds a line.
  file: ""
  # For an encrypted archive: a secret with the key key.txt, from `age-keygen`. Delete it after the restore.
  identitySecretName: ""
  # Further options of `raftkv snapshot restore`, such as --bump-revision=0.
  options: []

# These two objects need the Prometheus operator. Its selectors must match their `labels`.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 15s
  # Prometheus' credentials, in the same form as those of `client`.
  tlsSecretName: ""
  loginSecretName: ""
prometheusRule:
  # The rules cover all raftkv clusters that a Prometheus scrapes, so enable them in only one release.
  enabled: false
  labels: {}
