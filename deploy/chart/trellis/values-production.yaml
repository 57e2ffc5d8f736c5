# A cluster with proxies, tokens, alerts and nightly backups. Keep your copy in version control, and pass it to every
# `helm install` and `helm upgrade`. See docs/operations/kubernetes.md for the steps, and values.yaml for all values.

image:
  repository: REGISTRY/trellis
  tag: 0.10.0

replicas: 3

# Use network block storage. The class cannot be changed later; empty selects the cluster's default.
storage: {size: 10Gi, className: ""}

# With three zones, DoNotSchedule lets the cluster survive the loss of one.
spread: {zones: ScheduleAnyway}

# Set this to false if you may write only to your own namespace.
priorityClass: {create: true}

# All clients of these proxies have the same rights. For TLS or rights for each team, disable them and use sidecars.
proxy:
  enabled: true
  revision: 1

# The HTTP API, which also receives the workers' error reports, and SQS. Their clients need a token.
api: {enabled: false}
accessSecret: trellis-access

backup:
  schedule: "0 3 * * *" # UTC
  keep: 7
  storage: {size: 10Gi, className: ""}
  tokenSecret: trellis-access

# These need the Prometheus Operator. Add the labels that your Prometheus selects, such as {release: prometheus}.
monitoring:
  serviceMonitor: {enabled: true, labels: {}}
  rules: {enabled: true, labels: {}}
