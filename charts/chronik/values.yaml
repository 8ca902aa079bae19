# The number of nodes. Change it only through Helm, which drains and removes nodes before it deletes their pods.
replicas: 3

# No image is published: build one from the Dockerfile and push it to your registry.
image:
  repository: chronik
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Broker settings, by Chronik's or Kafka's names (docs/configuration.md). A change causes a rolling update.
config:
  # Clusters that release 0.6.0 or earlier has created would default to 1.
  min.insync.replicas: 2
  # Set this once the cluster runs, so that empty volumes never become a new cluster.
  # cluster.bootstrap.enabled: false

auth:
  # Require SASL authentication and enforce ACLs. Traffic between nodes is then encrypted.
  enabled: true
  # A Secret with the keys cluster-secret (at least 32 characters), admin-password and metrics-token. If empty, the
  # chart generates one at installation. Set it if manifests are rendered without cluster access, as by Argo CD.
  existingSecret: ""
  # Set this while you change `enabled` on a running cluster (docs/kubernetes.md#change-security). Clients without
  # credentials are then accepted.
  transition: false
  # The token claim with a user's groups, for ACLs such as Group:payments (docs/authorization.md#groups).
  groupsClaim: ""

# Login to the console through an OpenID Connect provider (docs/single-sign-on.md). It requires auth.enabled. The other
# console.oidc settings go under `config`.
singleSignOn:
  # For example, https://id.example.com/realms/main.
  issuerUrl: ""
  clientId: ""
  # The console's address in a browser, followed by /api/v1/oidc/callback.
  redirectUrl: ""
  # A Secret with the key client-secret. A public client has none.
  existingSecret: ""

audit:
  # Write the audit log to the pods' output (docs/audit-log.md). For a file, set audit.log under `config` instead.
  enabled: false

# Resources that `chronik apply` creates or updates after each installation and upgrade (docs/apply.md). Removing an
# entry deletes nothing.
provisioning:
  # - {name: orders, partitions: 6, config: {retention.ms: 7d}}
  topics: []
  # - {name: shop, passwordSecret: {name: shop-kafka, key: password}}
  users: []
  # - {principal: shop, operations: [read, write], topic: orders}
  acls: []
  # - {user: shop, produce: 10MB}
  quotas: []
  # How long the Job waits for the cluster.
  waitSeconds: 1800

# The bootstrap Service.
service:
  annotations: {}
  labels: {}

# Admits only the release's own pods to the Raft port. Each list holds NetworkPolicy peers; an empty one admits all.
networkPolicy:
  enabled: false
  kafkaFrom: []
  # Metrics and the console.
  httpFrom: []
  externalFrom: []
  schemaRegistryFrom: []

# Serves the schema registry's REST API on every node and on the bootstrap Service (docs/kubernetes.md#schema-registry).
# Without TLS, its clients send their passwords unencrypted.
schemaRegistry:
  enabled: false
  port: 8081

tls:
  # A Secret with tls.crt, tls.key and optionally ca.crt. Enables TLS for clients, and requires auth.enabled.
  existingSecret: ""

# Access from outside Kubernetes, through one Service for each node. {id} stands for the node id.
external:
  enabled: false
  # NodePort or LoadBalancer.
  type: NodePort
  # The advertised host, such as kafka-{id}.example.com. NodePort defaults to the IP address of the Kubernetes node.
  host: ""
  # NodePort: the port of node 0. Node 1 has the next port, and so on.
  firstNodePort: 30092
  # LoadBalancer: the port of every load balancer.
  port: 9094
  annotations: {}
  loadBalancerSourceRanges: []

rack:
  # Use a label of the Kubernetes node as the rack. This creates a ClusterRole that can read nodes.
  enabled: false
  nodeLabel: topology.kubernetes.io/zone

# An upgrade alone cannot change these; see docs/kubernetes.md#enlarge-the-volumes.
persistence:
  # If false, a node loses its data whenever its pod is deleted. Use that only for tests.
  enabled: true
  size: 10Gi
  # Defaults to the cluster's default class.
  storageClass: ""

# Tiered storage and backups (docs/kubernetes.md).
remoteStorage:
  # s3://bucket/prefix, gs://bucket/prefix or az://container/prefix. For file:///path, mount a volume that all pods share
  # with extraVolumes and extraVolumeMounts.
  url: ""
  # The URL of another server than the provider's own, such as http://minio:9000.
  endpoint: ""
  # The region of an S3 bucket.
  region: ""
  # A Secret whose keys are the provider's variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Leave it empty
  # if the service account has a cloud identity.
  existingSecret: ""
  # The id of a lost cluster to restore from the bucket. It has no effect unless all volumes are empty.
  restore: ""

serviceAccount:
  create: true
  # Defaults to the name of the StatefulSet, or to "default" if create is false.
  name: ""
  # For a cloud identity: eks.amazonaws.com/role-arn, iam.gke.io/gcp-service-account or azure.workload.identity/client-id.
  annotations: {}

# The node sizes its caches and buffers from the memory limit, which also covers its page cache.
resources:
  requests: {cpu: 250m, memory: 1Gi}
  limits: {memory: 1Gi}

# With OnDelete, a pod is updated only when you delete it.
updateStrategy:
  type: RollingUpdate

# An upgrade that restarts pods is refused while one is down. To allow an upgrade that repairs it, set this to the number
# in the error. It applies to that revision only (docs/kubernetes.md#repair-a-pod-that-is-down).
repairRevision: 0

shutdown:
  # How long a terminating node waits until the quorum and every partition would stay available without it. With 0, it
  # never waits.
  waitSeconds: 60
  # How long it waits for that while another pod is down: a week.
  maxWaitSeconds: 604800

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# These need the Prometheus Operator. Set the labels that your Prometheus selects.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
prometheusRule:
  enabled: false
  labels: {}

# Together, these meet the "restricted" Pod Security Standard.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

openShift:
  # On OpenShift, omit each id above that is 10001, so that OpenShift assigns it.
  assignsIds: true

# If empty, pods are spread over zones where possible.
topologySpreadConstraints: []
# Unless this has a podAntiAffinity, pods are spread over Kubernetes nodes where possible.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
extraInitContainers: []
extraContainers: []

# For all objects and pods, except the PersistentVolumeClaims.
commonLabels: {}
commonAnnotations: {}

clusterDomain: cluster.local
# Replaces the generated name of the resources. Do not change it after installation.
fullnameOverride: ""
