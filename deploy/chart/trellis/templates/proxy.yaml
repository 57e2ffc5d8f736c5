{{- if (.Values.proxy).enabled }}
{{- $name := include "trellis.proxyName" . }}
{{- $component := dict "app.kubernetes.io/component" "proxy" }}
{{- $metadata := include "trellis.metadata" (list . $name $component) }}
{{- $selector := include "trellis.proxySelector" . }}
{{- $state := include "trellis.proxyState" . | fromJson }}
# A service mesh identifies pods by their ServiceAccount, so the proxies do not share the nodes'.
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "trellis.metadata" (list . $name $component $state.annotations) | nindent 2 }}
spec:
  # Replacing a proxy disconnects its clients.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template: {{- toYaml $state.template | nindent 4 }}
---
# Routes each client to the proxy on its own machine, so that a machine's failure takes both or neither.
apiVersion: v1
kind: Service
metadata: {{- $metadata | nindent 2 }}
spec:
  type: ClusterIP
  internalTrafficPolicy: Local
  # Kubernetes marks all pods of a silent kubelet unready, although they still work. Their clients have no other proxy.
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  {{- with (.Values.service).ipFamilyPolicy }}
  ipFamilyPolicy: {{ . }}
  {{- end }}
  ports:
    - {name: beanstalk, port: 11300, targetPort: beanstalk, appProtocol: tcp}
    - {name: proxy-admin, port: 11305, targetPort: proxy-admin, appProtocol: http}
{{- with .Values.networkPolicy }}
{{- if .enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- $metadata | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: beanstalk}]
      {{- with .clients }}
      from: {{- append . (include "trellis.testPeer" $ | fromYaml) | toYaml | nindent 8 }}
      {{- end }}
    {{- if .istioAmbient }}
    - ports: [{port: 15008}]
    # Istio gives the kubelet's probes these source addresses.
    - ports: [{port: proxy-admin}]
      from: [{ipBlock: {cidr: 169.254.7.127/32}}, {ipBlock: {cidr: "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"}}]
    {{- end }}
    {{- with .admin }}
    - ports: [{port: proxy-admin}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "trellis.metadata" (list $ $name .labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "trellis.selector" $ | nindent 6 }}
      app.kubernetes.io/component: proxy
  endpoints:
    - {port: proxy-admin, path: /metrics, interval: {{ .interval }}}
{{- end }}
{{- end }}
{{- end }}
