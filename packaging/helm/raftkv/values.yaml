# docs/operating/kubernetes.md describes the procedures. You must set `image`, and either `tls.secretName` or `insecure`.

image:
  # An image built from packaging/Containerfile.
  repository: ""
  tag: ""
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
  # Port 7405, for etcd clients and the HTTP API. It turns history on.
  enabled: false

# Further settings by their names in docs/reference/settings.md, such as `election-timeout: 2s`.
settings: {}

# A node derives the capacity of the store from its memory limit: 1Gi holds 768 MiB. A CPU limit would delay heartbeats, so there is none.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# Each node's volume. Kubernetes does not allow changing these values after the installation.
storage:
  # Ten times the size of the state.
  size: 10Gi
  # Empty means the default class. It must provide ext4 or XFS, not NFS.
  className: ""

# required: no two nodes run on one host. preferred: they may, as on a test cluster with one host.
spreadOverHosts: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# Replaces the name of the StatefulSet and the client service, and the prefix of all other names.
fullnameOverride: ""
clusterDomain: cluster.local
# Use "[::]" if pods have IPv6 addresses.
listenHost: 0.0.0.0

service:
  annotations: {}

networkPolicy:
  # Opens the peer port only to the nodes.
  enabled: true
  # NetworkPolicy peers that may use the other ports, besides the pods of this release. Empty means everyone.
  from: []

# The credentials of the backup job and of `helm test`. Backups need admin permission on all keys.
client:
  # A secret with a client's tls.crt and tls.key.
  tlsSecretName: ""
  # A secret with `username` and `password`.
  loginSecretName: ""

backup:
  enabled: false
  # An existing PersistentVolumeClaim, which therefore outlives the release.
  claimName: ""
  schedule: "17 * * * *"
  # The number of backups to keep.
  keep: 48
  # A backup that runs for longer fails, so that it cannot block later ones.
  timeoutSeconds: 3000
  resources:
    requests: {cpu: 100m, memory: 128Mi}

restore:
  # A file on `backup.claimName` from which the nodes fill their empty volumes. Unset it once they are ready.
  file: ""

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
