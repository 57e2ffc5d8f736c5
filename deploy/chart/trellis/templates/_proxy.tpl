{{/* The values under `proxy`, as a JSON object. The defaults repeat values.yaml, for `--reuse-values` from a chart without them.
The affinity has none here, so that null removes it. */}}
{{- define "trellis.proxyValues" -}}
{{- $given := .Values.proxy | default dict | deepCopy }}
{{- $defaults := dict "revision" 1 "maxConnections" 2000 "drainSeconds" 240 "tolerations" (list (dict "operator" "Exists")) }}
{{- range $key, $value := $defaults }}
{{- if kindIs "invalid" (index $given $key) }}{{ $_ := set $given $key $value }}{{ end }}
{{- end }}
{{- $resources := dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "memory" "1Gi") }}
{{- set $given "resources" (mergeOverwrite $resources ($given.resources | default dict)) | toJson }}
{{- end }}

{{- define "trellis.proxyName" -}}
{{ include "trellis.fullname" . }}-proxy
{{- end }}

{{/* The name differs from that of all other pods, which the NetworkPolicies of all shards admit to the peer or admin port. */}}
{{- define "trellis.proxySelector" -}}
app.kubernetes.io/name: trellis-proxy
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: proxy
{{- end }}

{{/* The pod template that the values describe. */}}
{{- define "trellis.proxyPod" -}}
{{- $proxy := include "trellis.proxyValues" . | fromJson }}
{{- $any := .Values.ipv6 | default false | ternary "[::]" "0.0.0.0" }}
{{- /* Proxies run where the applications do, so the placement of the nodes does not apply. */}}
{{- $pod := omit (include "trellis.pod" . | fromYaml) "tolerations" }}
{{- $_ := set $pod "nodeSelector" (merge dict ($proxy.nodeSelector | default dict) (dict "kubernetes.io/os" "linux")) }}
{{- with $proxy.affinity }}{{ $_ := set $pod "affinity" . }}{{ end }}
{{- with $proxy.tolerations }}{{ $_ := set $pod "tolerations" . }}{{ end }}
{{- with $proxy.priorityClassName | default (include "trellis.priorityClassName" .) }}{{ $_ := set $pod "priorityClassName" . }}{{ end }}
{{- /* The autoscaler would otherwise evict the proxy of a machine that it removes while the workers still finish their jobs. */}}
{{- $annotations := dict "cluster-autoscaler.kubernetes.io/enable-ds-eviction" "false" -}}
metadata:
  labels: {{- include "trellis.podLabels" (list . (include "trellis.proxySelector" . | fromYaml)) | nindent 4 }}
  annotations: {{- merge dict ($proxy.podAnnotations | default dict) $annotations | toYaml | nindent 4 }}
spec:
  serviceAccountName: {{ include "trellis.proxyName" . }}
  {{- toYaml $pod | nindent 2 }}
  terminationGracePeriodSeconds: {{ add $proxy.drainSeconds 10 }}
  containers:
    - name: proxy
      {{- include "trellis.container" . | nindent 6 }}
      args:
        - proxy
        - --listen={{ $any }}:11300
        - --to={{ include "trellis.peerName" . }}:11300
        - --admin-listen={{ $any }}:11305
        - --max-connections={{ int $proxy.maxConnections }}
        - --drain-timeout={{ int $proxy.drainSeconds }}
        {{- if eq (include "trellis.effectiveSetting" (list . "log_format")) "json" }}
        - --log-json
        {{- end }}
      resources: {{- toYaml $proxy.resources | nindent 8 }}
      ports:
        - {name: beanstalk, containerPort: 11300}
        - {name: proxy-admin, containerPort: 11305}
      {{- /* There is no readiness probe: the clients of this machine have no other proxy, even while the cluster is down. */}}
      startupProbe:
        httpGet: {path: /livez, port: proxy-admin}
        periodSeconds: 1
        timeoutSeconds: 3
        failureThreshold: 60
      {{- /* A restart disconnects all clients, so the probe tolerates a slow response. */}}
      livenessProbe:
        httpGet: {path: /livez, port: proxy-admin}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
{{- end }}

{{/*
The DaemonSet's annotations and pod template, as a JSON object. `isPending` says that the values describe another template,
and `isChanged` that it replaces the installed one.

OnDelete keeps the pods running, but `--wait` in Helm 4 and Flux would wait until all of them have the new template. The installed
template is therefore kept until proxy.revision changes, unless no proxy works. Argo CD has no `lookup`, but does not wait either.
*/}}
{{- define "trellis.proxyState" -}}
{{- $template := include "trellis.proxyPod" . | fromYaml }}
{{- $revision := (include "trellis.proxyValues" . | fromJson).revision | int64 | toString }}
{{- $wanted := toJson $template | sha256sum }}
{{- $checksum := $wanted }}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace (include "trellis.proxyName" .) }}
{{- $previous := dig "metadata" "annotations" "trellis/checksum" $wanted $installed }}
{{- if and (eq (dig "metadata" "annotations" "trellis/revision" "" $installed) $revision) (dig "status" "numberReady" 0 $installed) }}
{{- $template = $installed.spec.template }}
{{- $checksum = $previous }}
{{- end }}
{{- $annotations := dict "trellis/revision" $revision "trellis/checksum" $checksum }}
{{- dict "annotations" $annotations "template" $template "isPending" (ne $checksum $wanted) "isChanged" (ne $checksum $previous) | toJson }}
{{- end }}
