# How many members. Change it with `helm upgrade`, which changes the membership too.
replicas: 3

# Whether pods with empty volumes may found a cluster when none answers: true, false, or auto, which is true until `helm install` has seen a majority.
# With `helm template`, set true for the first start and false afterwards.
bootstrap: auto

# The name of the objects, and so of the pods; by default the release's. It can't be changed after the install.
fullnameOverride: ""

image:
  # Required. No image is published: build one from the Containerfile and push it to your registry.
  repository: ""
  # By default the chart's appVersion.
  tag: ""
  # Such as sha256:…; the tag is then only a name.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Secrets with tls.crt, tls.key and ca.crt. Whether there is TLS can't be changed after the install.
tls:
  # For RELEASE.NAMESPACE.svc and *.RELEASE-members.NAMESPACE.svc.
  clientSecret: ""
  # Clients need a certificate of that ca.crt. The chart's scripts show tls.crt, which needs the usage clientAuth for it.
  requireClientCertificates: true
  # For *.RELEASE-members.NAMESPACE.svc, with the usages serverAuth and clientAuth.
  peerSecret: ""
  # With cert-manager, the issuers that write those Secrets, such as {kind: Issuer, name: clients}. Each must be an authority of its own.
  clientIssuer: {}
  peerIssuer: {}

# A continuous backup.
backup:
  # A bucket, or a directory on one of extraVolumes that all members share.
  to: ""
  retention: 7d
  # A Secret with the backup.pub of `quorate backup keygen backup`.
  publicKeySecret: ""

# In place of an empty cluster, the first pod restores this backup, and the others join it.
restore:
  from: ""
  # Further flags of `quorate backup restore`, such as --to-latest.
  args: []
  # A Secret with backup.key. Delete it once the cluster runs.
  privateKeySecret: ""

# For a cloud's identity. The pods still get no access to Kubernetes' API.
serviceAccount:
  create: false
  # By default the name of the other objects.
  name: ""
  annotations: {}

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# A NetworkPolicy always lets only members and stores reach the peer port. With enabled, it closes the other ports too,
# to all but the chart's own pods and the sources that are listed, such as {namespaceSelector: {matchLabels: {team: a}}}.
networkPolicy:
  enabled: false
  clients: []
  monitoring: []

# A Secret whose key `password` is root's. Once authentication is enabled, the chart needs it to change members.
rootPasswordSecret: ""

# Further flags of `quorate server`, such as --auto-compaction-retention=1h.
extraArgs: []

# For the pods of members and stores, as a container or a pod takes them.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# For every object and pod.
extraLabels: {}

# The wildcard takes IPv4 and IPv6.
listenAddress: 0.0.0.0

storage:
  size: 16Gi
  # By default the cluster's default class.
  className: ""

resources:
  requests:
    cpu: 250m
    memory: 512Mi

# TiKV's API. It can be turned on by an upgrade, but not off again.
tikv:
  # Whether each member keeps a store of regions.
  enabled: false
  # How many further stores, which are not etcd members. Change it with `helm upgrade`, which drains those that go.
  # Both certificates must then be for *.RELEASE-stores.NAMESPACE.svc too.
  stores: 0
  # How long an upgrade may drain. Give Helm as long, by --timeout.
  drainSeconds: 3600
  # Further flags for members and stores, such as --tikv-replicas=5. The stores do not get the extraArgs above.
  extraArgs: []
  # The rest is for the pods of the further stores. These two are the members' by default.
  storage: {}
  resources: {}
  # By default they prefer nodes without a member or store.
  affinity: {}
  topologySpreadConstraints: []

# By default members prefer different nodes.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "2381"

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
