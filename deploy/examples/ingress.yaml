# Chart values that publish the HTTP API, SQS and the dashboard through an Ingress. The dashboard prompts for a token. The annotations
# are for the HAProxy Kubernetes Ingress Controller, and are untested. See docs/operations/kubernetes.md.
api: {enabled: true}
config: {api_auth: remote}
ingress:
  enabled: true
  className: haproxy
  host: queues.example.com
  # The Secret with the certificate for the host.
  tlsSecret: queues-example-tls
  annotations:
    # With tls.required, the controller must connect to the nodes over HTTPS. Remove this if the nodes have no certificate.
    haproxy.org/server-ssl: "true"
    # A worker's request can wait 60 s for a message. For SQS, the controller must also allow bodies of 8 MiB.
    haproxy.org/timeout-server: 90s
