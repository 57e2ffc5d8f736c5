{{/* The fields that all pod specs share. Jobs do not get the chart's own PriorityClass, because hooks run before it exists. */}}
{{- define "trellis.pod" -}}
automountServiceAccountToken: false
{{- /* Service links would add TRELLIS_* variables, which the server reads as settings. */}}
enableServiceLinks: false
{{- range $key := list "priorityClassName" "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $.Values $key }}
{{ dict $key . | toYaml }}
{{- end }}
{{- end }}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not .Values.openshift }}
{{- $context = merge $context (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) }}
{{- end }}
securityContext: {{- mergeOverwrite $context (.Values.podSecurityContext | default dict) | toYaml | nindent 2 }}
{{- end }}

{{- define "trellis.securityContext" -}}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
securityContext: {{- mergeOverwrite $context (.Values.securityContext | default dict) | toYaml | nindent 2 }}
{{- end }}

{{/* The fields of every container that runs the Trellis image. */}}
{{- define "trellis.container" -}}
image: {{ include "trellis.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{ include "trellis.securityContext" . }}
{{- end }}

{{/* The resources of a container in a Job or test. Arguments: root context, and the default CPU request, memory request and limit. */}}
{{- define "trellis.jobResources" -}}
{{- $resources := dict "requests" (dict "cpu" (index . 1) "memory" (index . 2)) }}
{{- with index . 3 }}{{ $_ := set $resources "limits" (dict "memory" .) }}{{ end -}}
resources: {{ mergeOverwrite $resources ((index . 0).Values.jobResources | default dict | deepCopy) | toJson }}
{{- end }}

{{- define "trellis.smallResources" -}}
{{ include "trellis.jobResources" (list . "10m" "64Mi" "256Mi") }}
{{- end }}

{{- define "trellis.transferResources" -}}
{{ include "trellis.jobResources" (list . "100m" "64Mi" "512Mi") }}
{{- end }}

{{/* Reading a whole backup can take as much memory as a node, but it must be schedulable next to the nodes. */}}
{{- define "trellis.backupReaderResources" -}}
{{ include "trellis.jobResources" (list . "100m" "64Mi" (.Values.resources.limits).memory) }}
{{- end }}

{{/* The labels and annotations of a pod that is not a node. Arguments: root context, component. */}}
{{- define "trellis.jobPodMetadata" -}}
{{- $root := index . 0 }}
{{- $labels := set (include "trellis.selector" $root | fromYaml) "app.kubernetes.io/component" (index . 1) -}}
labels: {{- include "trellis.podLabels" (list $root $labels) | nindent 2 }}
{{- with $root.Values.jobAnnotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The spec fields of a pod that is not a node. The nodes' anti-affinity could keep it off every machine. */}}
{{- define "trellis.jobPod" -}}
restartPolicy: Never
serviceAccountName: {{ include "trellis.fullname" . | quote }}
{{ include "trellis.pod" . }}
{{- with (.Values.affinity).nodeAffinity }}
affinity:
  nodeAffinity: {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{/* The environment and mounts of a container that works on a node's data directory. */}}
{{- define "trellis.nodeContainer" -}}
{{ include "trellis.container" . }}
resources: {{- toYaml .Values.resources | nindent 2 }}
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  {{- include "trellis.settingsEnv" . | trim | nindent 2 }}
  {{- if and .Values.api.enabled .Values.tls.required }}
  {{- /* For queue commands that are run with kubectl exec. */}}
  {{- range $name, $value := dict "TRELLIS_API" "https://localhost:11303" "TRELLIS_CA" "/etc/trellis-tls/ca.crt" }}
  {{- if not (has $name (include "trellis.envNames" $ | fromJsonArray)) }}
  - {name: {{ $name }}, value: {{ quote $value }}}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/trellis}
  - {name: config, mountPath: /etc/trellis, readOnly: true}
  {{- if include "trellis.tlsSecret" . }}
  - {name: tls, mountPath: /etc/trellis-tls, readOnly: true}
  {{- end }}
  {{- if .Values.tls.clientCaSecret }}
  - {name: client-tls, mountPath: /etc/trellis-client-tls, readOnly: true}
  {{- end }}
  {{- if .Values.accessSecret }}
  - {name: access, mountPath: /etc/trellis-access, readOnly: true}
  {{- end }}
  {{- with .Values.volumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}

{{- /* config.drain_timeout_s in seconds. The server also accepts durations such as "2min". */}}
{{- define "trellis.drainTimeoutSeconds" -}}
{{- $value := get (.Values.config | default dict) "drain_timeout_s" | default 30 }}
{{- $seconds := 0 }}
{{- range regexFindAll "[0-9]+ *[a-z]*" (kindIs "string" $value | ternary $value (int64 $value) | toString | lower) -1 }}
{{- $unit := regexFind "[a-z]+" . }}
{{- $number := regexFind "[0-9]+" . | atoi }}
{{- $factor := get (dict "m" 60 "h" 3600 "d" 86400 "w" 604800) (trunc 1 $unit) | default 1 }}
{{- $seconds = add $seconds (eq $unit "ms" | ternary (div $number 1000) (mul $number $factor)) }}
{{- end }}
{{- $seconds }}
{{- end }}
