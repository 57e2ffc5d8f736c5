{{- with .Values.networkPolicy }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "trellis.metadata" (list $ (include "trellis.fullname" $)) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "trellis.serverSelector" $ | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $port, $_ := include "trellis.clientPorts" $ | fromJson }}
        - {port: {{ $port }}}
        {{- end }}
      {{- with .clients }}
      from: {{- append . (include "trellis.testPeer" $ | fromYaml) | toYaml | nindent 8 }}
      {{- end }}
    {{- if and .clients ($.Values.proxy).enabled }}
    - ports: [{port: beanstalk}]
      from:
        - podSelector:
            matchLabels: {{- include "trellis.proxySelector" $ | nindent 14 }}
    {{- end }}
    - ports: [{port: peer}, {port: admin}]
      from:
        - podSelector:
            matchLabels: {{- include "trellis.selector" $ | nindent 14 }}
    {{- with $.Values.groups }}
    - ports: [{port: peer}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: trellis}
            matchExpressions: [{key: app.kubernetes.io/instance, operator: In, values: {{ toJson . }}}]
    {{- end }}
    {{- if .istioAmbient }}
    - ports: [{port: 15008}]
    # Istio gives the kubelet's probes these source addresses.
    - ports: [{port: admin}]
      from: [{ipBlock: {cidr: 169.254.7.127/32}}, {ipBlock: {cidr: "fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128"}}]
    {{- end }}
    {{- with .admin }}
    - ports: [{port: admin}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
