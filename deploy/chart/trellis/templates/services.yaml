{{- define "trellis.serviceSpec" -}}
selector: {{- include "trellis.serverSelector" . | nindent 2 }}
{{- with (.Values.service).ipFamilyPolicy }}
ipFamilyPolicy: {{ . }}
{{- end }}
{{- end }}

{{- /*
The appProtocol field of an HTTP port, given its TLS mode. A port that accepts both HTTP and HTTPS has none, because a mesh would
reject whichever was not declared.
*/}}
{{- define "trellis.httpProtocol" -}}
{{- if ne . "both" }}, appProtocol: {{ eq . "required" | ternary "https" "http" }}{{ end }}
{{- end }}

{{- /* The beanstalkd port comes first, for tools that use a Service's first port. Arguments: root context, ports. */}}
{{- define "trellis.servicePorts" -}}
{{- $ports := index . 1 }}
{{- $api := include "trellis.httpProtocol" (get (include "trellis.settings" (index . 0) | fromJson) "api_tls") -}}
ports:
  {{- range $port := list "beanstalk" "beanstalk-tls" "api" }}
  {{- with get $ports $port }}
  - {name: {{ $port }}, port: {{ . }}, targetPort: {{ $port }}{{ eq $port "api" | ternary $api ", appProtocol: tcp" }}}
  {{- end }}
  {{- end }}
{{- end }}

{{- /* The source ranges of a load balancer, which are required if a port admits anyone. Arguments: root context, ports. */}}
{{- define "trellis.sourceRanges" -}}
{{- $root := index . 0 }}
{{- /* listen_auth does not count. It can identify a client by its address, which a balancer may replace with a machine's. */}}
{{- $needsCertificate := eq (include "trellis.effectiveSetting" (list $root "tls_clients")) "certificate" }}
{{- $needsToken := has (include "trellis.effectiveSetting" (list $root "api_auth")) (list "remote" "all") }}
{{- $authenticates := dict "beanstalk-tls" $needsCertificate "api" $needsToken }}
{{- with $root.Values.loadBalancer.sourceRanges -}}
loadBalancerSourceRanges: {{ toJson . }}
{{- else }}
{{- range $port, $number := index . 1 }}
{{- if not (get $authenticates $port) }}
{{- fail (printf "a load balancer would let anyone who can reach it read and delete all jobs on port %v: list the clients' networks in loadBalancer.sourceRanges, or 0.0.0.0/0 to admit everyone" $number) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- $name := include "trellis.fullname" . }}
{{- $ports := include "trellis.clientPorts" . | fromJson }}
# Peer discovery. It includes pods that are not ready, because they must find each other to become ready.
apiVersion: v1
kind: Service
metadata: {{- include "trellis.metadata" (list . (printf "%s-peers" $name) (dict "app.kubernetes.io/component" "peers")) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- include "trellis.serviceSpec" . | nindent 2 }}
  {{- /* The proxy connects to pods directly. A mesh uses mutual TLS for that only on the ports of a headless Service. */}}
  {{- include "trellis.servicePorts" (list . $ports) | nindent 2 }}
    - {name: peer, port: 11301, targetPort: peer, appProtocol: tcp}
    {{- /* The upgrade check addresses pods by IP. Istio routes an HTTP port by the Host header, and would not use mutual TLS for that. */}}
    - {name: admin, port: 11302, targetPort: admin, appProtocol: tcp}
---
# Routes clients to ready nodes.
apiVersion: v1
kind: Service
metadata: {{- include "trellis.metadata" (list . $name dict .Values.serviceAnnotations) | nindent 2 }}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" }}
  {{- if eq ((.Values.service).type | default "") "LoadBalancer" }}
  {{- include "trellis.sourceRanges" (list . $ports) | nindent 2 }}
  {{- end }}
  {{- include "trellis.serviceSpec" . | nindent 2 }}
  {{- include "trellis.servicePorts" (list . $ports) | nindent 2 }}
{{- with .Values.loadBalancer }}
{{- if .enabled }}
{{- if not (dig "plaintext" true .) }}{{ $_ := unset $ports "beanstalk" }}{{ end }}
{{- if not .api }}{{ $_ := unset $ports "api" }}{{ end }}
{{- if not $ports }}{{ fail "the load balancer has no port: set loadBalancer.plaintext, loadBalancer.api or tls.clients" }}{{ end }}
---
apiVersion: v1
kind: Service
metadata: {{- include "trellis.metadata" (list $ (printf "%s-external" $name) dict .annotations) | nindent 2 }}
spec:
  type: LoadBalancer
  externalTrafficPolicy: {{ .externalTrafficPolicy }}
  {{- include "trellis.sourceRanges" (list $ $ports) | nindent 2 }}
  {{- include "trellis.serviceSpec" $ | nindent 2 }}
  {{- include "trellis.servicePorts" (list $ $ports) | nindent 2 }}
{{- end }}
{{- end }}
