# Chart values for Istio's sidecars, for the release `trellis` in the namespace `jobs`. They are untested, and need at least Istio 1.24
# and Kubernetes 1.29. Other meshes have the same requirements. See docs/operations/kubernetes.md.
#
# In Istio's ambient mode, set networkPolicy.istioAmbient=true before the namespace joins the mesh. Otherwise the nodes lose contact with
# each other. That value lets the mesh reach every port, so restrict the peer port (11301) and the admin port (11302) with an
# AuthorizationPolicy.
#
# If you write AuthorizationPolicies:
# - A policy cannot match HTTP paths on the admin port, which the chart declares as TCP.
# - Backups and `helm test` use the nodes' ServiceAccount, and the upgrade checks use `trellis-check`. Both need the admin port.
# - The nodes must admit the ServiceAccount of the chart's proxies, `trellis-proxy`, to port 11300. Restrict the proxies' clients with a
#   second policy, or any pod could reach the nodes through them.
#
# A mesh also has these effects:
# - TCP keepalives reach only the node's own sidecar. If a worker's machine fails, its job can therefore stay reserved until its time to
#   run ends, instead of returning within 30 s.
# - If Prometheus runs outside the mesh, you must exempt port 11302, and the proxies' port 11305, from strict mutual TLS.
# - The *_allow settings and proxy_protocol_from see the sidecar's address instead of the client's. Istio's sidecar connects to the pod's
#   network address, so its clients need tokens. A sidecar that connects to a loopback address would let them in without one: see
#   "Require tokens inside pods" in docs/operations/kubernetes.md.

podAnnotations: &annotations
  # A sidecar must keep running while its pod drains, and must exit when a Job ends. Istio's regular sidecar stops 5 s into a drain, and
  # never exits in a Job.
  sidecar.istio.io/nativeSidecar: "true"
  # Istio closes a connection that has carried no data for an hour, despite TCP keepalives. A job that takes longer would then run again,
  # whatever its time to run.
  proxy.istio.io/config: '{"proxyMetadata": {"ISTIO_META_IDLE_TIMEOUT": "168h"}}'
proxy:
  podAnnotations: *annotations
jobAnnotations: {sidecar.istio.io/nativeSidecar: "true"}

# The clients' sidecars need the same idle timeout, for each Service that they connect to.
extraObjects:
  # Clients of the plain Service.
  - apiVersion: networking.istio.io/v1
    kind: DestinationRule
    metadata: {name: trellis, namespace: jobs}
    spec:
      host: trellis.jobs.svc.cluster.local
      trafficPolicy: &policy
        connectionPool:
          tcp: {idleTimeout: 168h}
  # Trellis proxies, both the chart's and sidecars.
  - apiVersion: networking.istio.io/v1
    kind: DestinationRule
    metadata: {name: trellis-peers, namespace: jobs}
    spec:
      host: trellis-peers.jobs.svc.cluster.local
      trafficPolicy: *policy
  # Clients of the chart's proxies.
  - apiVersion: networking.istio.io/v1
    kind: DestinationRule
    metadata: {name: trellis-proxy, namespace: jobs}
    spec:
      host: trellis-proxy.jobs.svc.cluster.local
      trafficPolicy: *policy
