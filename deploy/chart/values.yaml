image:
  repository: kv
  # Defaults to the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Number of nodes. Change it only through Helm, which removes members from the cluster before deleting their pods.
replicas: 3
# Number of bootstrap nodes. It must not exceed `replicas`, and must not change after installation.
founders: 3

# Extra options for `kv-node start`, such as {retention: 3600}.
options: {}
dataDir: /data/node
# Memory budget of each node. The rest of the container's limit is left for the page cache.
memory: 1GiB
resources:
  requests: {cpu: 250m, memory: 1Gi}
  limits: {memory: 2Gi}
storage:
  size: 10Gi
  className: ""

tls:
  # Disabling TLS also disables authentication: anyone who can connect has full access.
  enabled: true
  # Set either a Secret with ca.crt, tls.crt and tls.key, or a cert-manager issuer as {name: ..., kind: ...}.
  # If you set neither, the first installation generates certificates that are valid for ten years.
  secret: ""
  issuer: {}
  # A Secret with tls.crt and tls.key to present to clients, such as a server-only certificate from a public CA.
  publicSecret: ""

etcd:
  # Serve the etcd v3 API on this port. Each pod advertises itself as POD.RELEASE-peers.NAMESPACE.svc.
  enabled: false
  port: 2379

root:
  # A Secret whose `password` key holds the password of the user root. If empty, a random password is generated.
  secret: ""

backup:
  # PersistentVolumeClaim for scheduled backups. If empty, there is no backup job.
  claim: ""
  schedule: "0 3 * * *"
  # Secret with the AWS_* variables, for backups to S3 with `options.backup-to`. Those need no claim.
  secret: ""
  # Existing ServiceAccount with an IAM role, for backups to S3 without keys.
  serviceAccount: ""

restore:
  # PersistentVolumeClaim with backups to restore into a new installation.
  claim: ""
  # Restore even if that widens access, for example when the backup has users and this cluster has no TLS.
  allowWiderAccess: false

networkPolicy:
  # Allow connections only from pods in this namespace and from the peers listed in `from`.
  enabled: false
  from: []

podMonitor:
  # Create a PodMonitor for the Prometheus Operator. With TLS, set a Secret whose `token` key holds any user's token.
  enabled: false
  secret: ""

nodeSelector: {}
tolerations: []
