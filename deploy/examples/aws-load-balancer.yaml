# Chart values for an AWS Network Load Balancer, with the AWS Load Balancer Controller. They are untested.
# See docs/operations/kubernetes.md.
#
# The balancer can take minutes to start using a new pod, in which a rollout could replace all three. Before you apply these values,
# label the namespace, so that a new pod is ready only once the balancer uses it:
#
#   kubectl label namespace jobs elbv2.k8s.aws/pod-readiness-gate-inject=enabled
#
# The label affects only pods that are created after the balancer, so restart the pods once it exists. Argo CD or Flux may undo this
# command, which causes a second rollout.
#
#   kubectl rollout restart statefulset/trellis
#
# Do not enable the PROXY protocol on this balancer. It would also send the header to the HTTP ports, which reject it.
# preserve_client_ip already shows the nodes the clients' addresses.
loadBalancer:
  enabled: true
  externalTrafficPolicy: Local
  sourceRanges: [203.0.113.0/24]
  annotations:
    service.beta.kubernetes.io/aws-load-balancer-type: external
    # Use `internal` for clients in your VPC.
    service.beta.kubernetes.io/aws-load-balancer-scheme: internet-facing
    # Only a balancer that addresses pods can use the HTTP health check.
    service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip
    # A slow or draining node fails the health check while its workers still finish their jobs. The target_health_state attributes keep
    # the balancer from resetting their connections, which would repeat the jobs. Keep the interval above the chart's drainSeconds.
    service.beta.kubernetes.io/aws-load-balancer-target-group-attributes: >-
      preserve_client_ip.enabled=true,target_health_state.unhealthy.connection_termination.enabled=false,target_health_state.unhealthy.draining_interval_seconds=300
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-protocol: http
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-port: "11302"
    service.beta.kubernetes.io/aws-load-balancer-healthcheck-path: /lb
networkPolicy:
  admin:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
    # The source of the health checks.
    - ipBlock: {cidr: 10.0.0.0/16}
