# An application with `trellis proxy` as a sidecar, for Kubernetes 1.29 or later. See docs/operations/kubernetes.md.
# Replace both images. The example assumes the Helm release `trellis` in the namespace `jobs`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: mail-workers
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: mail-workers}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mail-workers}
    spec:
      # Both containers share this period. It must exceed your longest job.
      terminationGracePeriodSeconds: 120
      initContainers:
        - name: trellis-proxy
          image: registry.example/trellis:0.10.0
          # Makes this a sidecar, which starts before the application and is stopped after the application has exited.
          restartPolicy: Always
          args:
            - proxy
            - --listen=127.0.0.1:11300
            # The headless Service resolves to the addresses of all nodes.
            - --to=trellis-peers.jobs.svc:11300
            # The kubelet probes the pod's address. In an IPv6 cluster, use [::]:11305.
            - --admin-listen=0.0.0.0:11305
            # Raise the memory limit with this number, and with the size of your jobs.
            - --max-connections=250
          ports:
            - {name: proxy-admin, containerPort: 11305}
          # The application starts when this probe has succeeded.
          startupProbe:
            httpGet: {path: /livez, port: 11305}
            periodSeconds: 1
            failureThreshold: 30
          # A restart disconnects all clients, so the probe tolerates a slow response.
          livenessProbe:
            httpGet: {path: /livez, port: 11305}
            periodSeconds: 10
            timeoutSeconds: 5
          # There is no readiness probe. With /readyz, an outage of Trellis would remove all of the application's pods from
          # their Services.
          resources:
            # There is no CPU limit, because throttling would delay every command.
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: registry.example/mail-worker:1.0.0
          env:
            - {name: BEANSTALKD_HOST, value: 127.0.0.1}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
