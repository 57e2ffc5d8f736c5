# The procedures are in docs/operations/kubernetes.md and the pages that it links to. For production, start from values-production.yaml.

# Number of nodes: 1, 3, 5 or 7. Before lowering it, run `trellis scale --to N`.
replicas: 3

image:
  repository: trellis
  # Defaults to the chart's version.
  tag: ""
  # sha256:…; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces the release name in object names. It cannot change after the installation, because the volumes are named after it.
fullnameOverride: ""

# Server settings (docs/reference/settings.md), such as {log_format: json, body_bytes_max: 1048576}. They override the settings that
# the chart derives from other values. A change causes a rolling restart.
config: {}

# Each node's volume. Only the size can be changed later (docs/operations/kubernetes-operations.md, "Larger volumes").
storage:
  size: 10Gi
  # Defaults to the cluster's default class. Use network block storage, which outlasts a machine, and no network file system.
  className: ""
  # Use ReadWriteOncePod if the storage driver supports it.
  accessMode: ReadWriteOnce

# A node sets aside 64 MiB plus a quarter of its memory limit (that quarter is at most 512 MiB), or a fifth of the limit if that is
# more. The rest holds jobs, at 320 bytes each, or 832 in a managed queue: 1Gi holds 2.3 million jobs or 0.88 million messages
# (docs/operations/three-machines.md). Before you lower the limit, check that `memory_used_bytes` in `trellis status` fits that rest: one
# pod that is too small stops all puts. Do not set a CPU limit: a throttled node is treated as failed.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# The Service for clients inside the cluster.
service:
  # ClusterIP, NodePort, or LoadBalancer, to which loadBalancer.sourceRanges applies.
  type: ClusterIP
  # For all Services: SingleStack, PreferDualStack or RequireDualStack. Dual-stack needs `ipv6: true`.
  ipFamilyPolicy: ""
serviceAnnotations: {}
# Listen on IPv6 as well as IPv4. Required in IPv6-only clusters.
ipv6: false
clusterDomain: cluster.local

# A proxy on every machine, behind the Service NAME-proxy, which hides rollouts and failures of nodes from beanstalkd clients.
# It cannot be combined with tls.required, config.listen_auth or config.listen_allow.
proxy:
  enabled: false
  # No upgrade restarts a proxy. A new image and new values, including those below, apply only to proxies that are created after
  # this number has changed (docs/operations/kubernetes-operations.md, "Renew the proxies").
  revision: 1
  # The number of clients on one machine. Further ones are disconnected at once.
  maxConnections: 2000
  # The longest time that a stopping proxy waits for workers to finish their jobs.
  drainSeconds: 240
  # A busy connection needs up to 0.5 MiB with jobs of 64 KiB. Do not set a CPU limit: throttling would delay every command.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 1Gi}
  # By default, every Linux machine gets a proxy, whatever its taints. Pods on a machine without one cannot use the Service.
  nodeSelector: {}
  # Fargate and virtual kubelets run no DaemonSet, so `--wait` would wait for them forever. Set this to null on GKE Autopilot,
  # which refuses these keys.
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms:
          - matchExpressions:
              - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
              - {key: type, operator: NotIn, values: [virtual-kubelet]}
  tolerations:
    - operator: Exists
  # Defaults to the nodes' class. It must be above the applications', so that a full machine makes room for its proxy.
  priorityClassName: ""
  podAnnotations: {}

# Publishes the HTTP API, SQS and the dashboard on port 11303. Requires accessSecret or config.api_auth. Clients need a token
# unless config.api_auth is "none". The port offers TLS if a certificate is configured.
api:
  enabled: false

# An Ingress for the HTTP API, SQS and the dashboard. Requires api.enabled. For SQS, the controller must allow
# 20-second waits and 8 MiB bodies (docs/guides/sqs.md).
ingress:
  enabled: false
  className: ""
  annotations: {}
  host: ""
  # The Secret with the certificate for the host. Without one, tokens may be sent in plaintext.
  tlsSecret: ""

# A Service of type LoadBalancer for external clients.
loadBalancer:
  enabled: false
  annotations: {}
  # The networks that may connect. Required unless every published port needs a certificate or a token. 0.0.0.0/0 admits everyone.
  sourceRanges: []
  externalTrafficPolicy: Cluster
  # Publish the plaintext beanstalkd port, 11300. The TLS port, 11304, is published with tls.clients.
  plaintext: true
  # Publish the HTTP API, 11303. Requires api.enabled.
  api: false

# Effective only if the network plugin enforces NetworkPolicy. Both lists hold `from` entries.
networkPolicy:
  enabled: true
  # Admits Istio's ambient tunnel and the probes that it redirects. The tunnel reaches every port, so the two lists then restrict only
  # clients outside the mesh. Restrict the others with an AuthorizationPolicy.
  istioAmbient: false
  # Who can reach the client ports, the proxies and the HTTP API. Empty allows everyone.
  clients: []
  # Who can reach the admin ports of nodes and proxies. This release's nodes and Jobs can always reach those of the nodes.
  admin:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}

# See docs/operations/kubernetes.md, "TLS".
tls:
  # TLS between nodes: "off", "both" or "required". A running cluster must go through "both".
  peers: "off"
  # Adds port 11304 for beanstalkd clients that use TLS.
  clients: false
  # A Secret whose ca.crt holds the CAs of beanstalkd clients. Port 11304 then requires a certificate from one of them. No other
  # port trusts these CAs.
  clientCaSecret: ""
  # Closes the plaintext beanstalkd port and makes the HTTP API refuse plaintext.
  required: false
  # A Secret with tls.crt, tls.key and ca.crt. The admin port and the HTTP API then also accept TLS.
  secret: ""
  # A cert-manager issuer that fills the Secret. Its CA should not issue certificates for anything else.
  issuer: {name: "", kind: Issuer, group: cert-manager.io}
  # Additional DNS names for the cert-manager certificate, such as the load balancer's.
  extraNames: []
  # Fields that replace those of the Certificate's spec, for an issuer that requires a commonName, an RSA privateKey or fewer dnsNames.
  certificate: {}

# A Secret with access.toml, as written by `trellis token create`. Its tokens are valid on the admin port and the HTTP API.
# With config.listen_auth, its [[client]] entries give beanstalkd clients their rights: see docs/operations/security.md.
accessSecret: ""

spread:
  # DoNotSchedule leaves a pod Pending rather than put a majority on one machine, so it needs three machines.
  # Use ScheduleAnyway on kind or minikube.
  machines: DoNotSchedule
  # DoNotSchedule does the same for zones, so it needs three zones.
  zones: ScheduleAnyway
# Further constraints for the nodes, whose pods the labelSelector defaults to. One for machines or zones replaces that of `spread`.
topologySpreadConstraints: []

# The longest time that a stopping pod waits for the other nodes to have a majority, and for workers to finish their jobs.
# The timeout of Flux or `helm --wait` must cover the drains of all pods (docs/operations/kubernetes-operations.md, "Upgrade").
drainSeconds: 240

# Only pods with this ordinal or higher get a new image or new settings: 2 makes one of three pods a canary.
partition: 0

# A hook that refuses an upgrade if a setting is invalid, a voter is missing, or `replicas` is too low for a quorum.
upgradeCheck:
  enabled: true
  # Allows upgrades while a voter is missing. Set it only for a repair.
  allowMissingVoters: false

# See docs/operations/kubernetes-operations.md, "Back up".
backup:
  # With a size, the chart creates the claim NAME-backups for the backups, and never deletes it. It must hold `keep` + 1 backups.
  storage: {size: "", className: ""}
  # An existing PersistentVolumeClaim to use instead.
  claim: ""
  # This release's directory on the claim. Releases that share a claim each need their own. Empty or "." is the top directory.
  directory: ""
  # A cron expression in UTC, such as "0 3 * * *". Empty disables scheduled backups. Requires accessSecret, tokenSecret, and
  # storage.size, claim or upload.
  schedule: ""
  # A backup, including its retries and upload, is stopped after this time, so that the next one can start.
  deadlineSeconds: 14400
  # Number of backups to keep on the claim.
  keep: 7
  # A Secret whose `token` has the `backup` permission.
  tokenSecret: ""
  # "latest" or a file name. While it is set, only the first node runs, and restores this backup if its volume is empty.
  # In an installation, "-" restores the file that `kubectl attach` sends.
  restore: ""
  # "latest" or a file name. An upgrade is refused unless this backup is valid. Nothing is restored.
  verify: ""
  # Containers that copy /backups to object storage after each backup, and fetch into it before a restore. Each takes the fields of
  # a Kubernetes container, and is enabled by `image`. See deploy/examples/backup-rclone.yaml.
  upload: {}
  download: {}
  # Additional volumes for those containers.
  volumes: []
  # An existing ServiceAccount for the pods that save and download backups, for example with a cloud identity.
  serviceAccountName: ""

# Starts a new cluster from one node after a majority of the volumes was lost
# (docs/operations/kubernetes-operations.md, "Recover from one volume").
recovery:
  # The surviving pod, such as trellis-1.
  pod: ""
  # The ID of the cluster to give up, from `trellis status`.
  cluster: ""
  # Passes --force to `trellis recover`. Set it only after a refusal that names this flag.
  force: false

# Other releases in this namespace that form one sharded queue with this one (docs/operations/kubernetes-operations.md, "Several shards").
groups: []

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor: {enabled: false, interval: 15s, labels: {}}
  rules:
    enabled: false
    labels: {}
    # The URL of the manual's site (`make docs`). Alerts then link to their runbooks.
    manualUrl: ""
    # Alternatively, the URL of the Markdown files of docs/runbooks. Without either, alerts give a path in the source tree.
    runbookBaseUrl: ""
  # A ConfigMap that Grafana's sidecar finds by its label.
  dashboard: {enabled: false, labels: {grafana_dashboard: "1"}}

# The image for `helm test`. It needs sh, nc and wget.
testImage: docker.io/library/busybox:1.37

# Omits the user and group IDs (65532), so that OpenShift can assign them.
openshift: false
# Merged into the security contexts of all pods and containers. The defaults meet the `restricted` Pod Security Standard.
podSecurityContext: {}
securityContext: {}

# Labels for all objects and pods, except the nodes' claims.
commonLabels: {}
# Annotations for all objects, but not for pods or the nodes' claims.
commonAnnotations: {}
# The ServiceAccount of the nodes, backups and tests. The proxies and the upgrade checks have their own.
serviceAccount:
  annotations: {}
# Annotations for the pods of Jobs and tests, for example to disable sidecar injection.
jobAnnotations: {}
# Merged into the resources of the containers of Jobs and tests, for example {limits: {cpu: 500m}} for a ResourceQuota.
jobResources: {}

priorityClass:
  # Creates the class trellis.NAMESPACE.NAME, so that no application can preempt a node or a proxy. A PriorityClass belongs to no
  # namespace, so set this to false if you may write only to your own.
  create: true

# These apply to all pods, except that the proxies have their own placement.
nodeSelector: {}
tolerations: []
# An existing PriorityClass, which replaces the chart's own. It must be above the applications'.
priorityClassName: ""
# Applies to the nodes. Jobs and tests use only its nodeAffinity.
affinity: {}

# These apply to the nodes' pods.
podAnnotations: {}
podLabels: {}
env: []
volumes: []
volumeMounts: []
extraInitContainers: []
extraContainers: []

# Additional manifests, as objects or strings. They are rendered as templates.
extraObjects: []
