# Build the image from host/packaging/Containerfile, and push it to a registry that your cluster can reach.
image:
  repository: nokv
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Three nodes tolerate one failure, and five tolerate two. Before you lower the number, drain the pods with the highest
# ordinals with `nokv cluster drain`.
nodes: 3

storage:
  size: 20Gi
  # Default: the cluster's default storage class.
  className: ""

# The memory request and limit of a pod. The node sizes its caches and buffers by it. At least 768Mi.
memory: 4Gi
# The CPU request of a pod.
cpu: "1"

tls:
  # Without TLS, whoever can reach a pod can read and destroy all data. So false also needs `config: {insecure: true}`.
  enabled: true
  # The Secret with the files of `nokv cluster certs DIR NAME.NAMESPACE.svc --app app`. NAME is that of the StatefulSet.
  # Default: NAME-tls. A certificate from cert-manager needs the DNS names nokv-store (for nodes) and NAME.NAMESPACE.svc
  # (for Redis clients), and the usages `server auth` and `client auth`.
  secretName: ""
  # The keys in the Secret. cert-manager uses ca.crt, tls.crt and tls.key.
  ca: ca.pem
  cert: node.pem
  key: node.key

redis:
  enabled: true
  # Accept only TLS, with the node's certificate. Needs tls.enabled.
  tls: true
  # The Secret with the CA of applications, from `nokv cluster certs DIR --app NAME`, and its key in that Secret.
  # Default: the Secret of tls.secretName. Certificates from this CA do not open the native port.
  caSecretName: ""
  ca: redis-ca.pem
  # A Secret with the key `password`. Redis clients that need no certificate must have this password, or that of a user
  # in `settings`. Restart the pods after you change it.
  passwordSecretName: ""
  # Settings of redis.conf, such as {maxclients: 1000, tls-auth-clients: "no"}. They are stored in a ConfigMap, so give
  # passwords as SHA-256 hashes: {user: ["default off", "app on #HASH ~app:* &app:* +@all -@dangerous +info"]}.
  settings: {}

tokens:
  # The Secret with the file of `nokv token --tokens tokens.txt`, and its key in that Secret. Native clients then need a
  # token, and Redis clients a password. The nodes reload it, like the CAs, when Kubernetes updates the mounted file.
  secretName: ""
  key: tokens.txt
  # Require a certificate from the cluster's CA in addition to the token.
  requireClientCert: false

network:
  # true: the Service NAME has only the Redis port, NAME-native has the native port, and a NetworkPolicy guards the pods.
  # false: NAME has both ports, and there is no policy.
  # Default: true if Redis is enabled, except in a `helm upgrade` of a release whose Service NAME has the native port.
  separatePorts: null
  # Who may reach the native port besides the release's own pods, as NetworkPolicy peers, such as
  # [{podSelector: {matchLabels: {app: backup}}}].
  nativeFrom: []
  # Who may reach the Redis port, and the metrics port. Default: everybody.
  redisFrom: []
  metricsFrom: []

# Further keys of the node's file: flags of `nokv serve` and engine options, such as {gc_lifetime: 1h}.
config: {}

# Use "[::]" in a cluster with IPv6.
listenHost: 0.0.0.0
clusterDomain: cluster.local

# An installation or upgrade creates the cluster if all nodes are empty.
init:
  enabled: true

# By default, no two pods share a machine. Set this to false for a trial on fewer machines.
spread: true
nodeSelector: {}
tolerations: []
podAnnotations: {}
