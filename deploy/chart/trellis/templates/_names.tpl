{{/*
`helm upgrade --reuse-values` does not apply the defaults of values that the previous chart lacked. Every template therefore
treats a value added after 0.1.0 as possibly absent, as in `(.Values.ingress).enabled`.
*/}}

{{/* Shortens a name to a maximum length. A hash keeps shortened names distinct. Arguments: name, maximum. */}}
{{- define "trellis.shorten" -}}
{{- $name := index . 0 }}{{ $max := index . 1 }}
{{- if gt (len $name) $max }}{{ $name | trunc (sub $max 7 | int) | trimSuffix "-" }}-{{ sha256sum $name | trunc 6 }}
{{- else }}{{ $name }}
{{- end }}
{{- end }}

{{/* The StatefulSet's name for a release. Its pods get a label of this name plus 11 characters. Arguments: release, chart. */}}
{{- define "trellis.nameOfRelease" -}}
{{- $release := index . 0 }}{{ $chart := index . 1 }}
{{- include "trellis.shorten" (list (ternary $release (printf "%s-%s" $release $chart) (contains $chart $release)) 52) }}
{{- end }}

{{- define "trellis.fullname" -}}
{{ .Values.fullnameOverride | default (include "trellis.nameOfRelease" (list .Release.Name .Chart.Name)) }}
{{- end }}

{{/* The name of a Job or CronJob; the latter is limited to 52 characters. Arguments: root context, suffix. */}}
{{- define "trellis.jobName" -}}
{{- $suffix := index . 1 }}
{{- include "trellis.shorten" (list (include "trellis.fullname" (index . 0)) (sub 51 (len $suffix) | int)) }}-{{ $suffix }}
{{- end }}

{{/* Selectors are immutable, so these labels must never change. */}}
{{- define "trellis.selector" -}}
app.kubernetes.io/name: trellis
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "trellis.serverSelector" -}}
{{ include "trellis.selector" . }}
app.kubernetes.io/component: server
{{- end }}

{{/* The pod of `helm test`, as a `from` entry of a NetworkPolicy. */}}
{{- define "trellis.testPeer" -}}
podSelector:
  matchLabels:
    {{- include "trellis.selector" . | nindent 4 }}
    app.kubernetes.io/component: test
{{- end }}

{{/* The label with the image's version. A digest overrides the tag, so the version is then unknown. */}}
{{- define "trellis.versionLabel" -}}
{{- if not .Values.image.digest -}}
app.kubernetes.io/version: {{ regexReplaceAll "[^A-Za-z0-9]+$" (include "trellis.tag" . | splitList "@" | first | trunc 63) "" | quote }}
{{- end }}
{{- end }}

{{/* An object's metadata. Arguments: root context, name and, optionally, more labels and annotations. */}}
{{- define "trellis.metadata" -}}
{{- $root := index . 0 }}
{{- $optional := concat (slice . 2) (list dict dict) }}
{{- $labels := merge (include "trellis.selector" $root | fromYaml) (include "trellis.versionLabel" $root | fromYaml) }}
{{- $_ := set $labels "app.kubernetes.io/managed-by" $root.Release.Service }}
{{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") -}}
name: {{ index . 1 | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- merge $labels (index $optional 0 | default dict) ($root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with merge dict (index $optional 1 | default dict) ($root.Values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A pod's labels. Arguments: root context, its own labels. */}}
{{- define "trellis.podLabels" -}}
{{- $root := index . 0 }}
{{- merge dict (index . 1) ($root.Values.commonLabels | default dict) (include "trellis.versionLabel" $root | fromYaml) | toYaml }}
{{- end }}

{{/* The chart's own PriorityClass belongs to no namespace. A namespace's name has no dot, so no two releases get the same name. */}}
{{- define "trellis.ownPriorityClass" -}}
trellis.{{ .Release.Namespace }}.{{ include "trellis.fullname" . }}
{{- end }}

{{/* The class of the nodes, and by default of the proxies; empty if they have none. */}}
{{- define "trellis.priorityClassName" -}}
{{- if .Values.priorityClassName }}{{ .Values.priorityClassName }}
{{- else if dig "create" true (.Values.priorityClass | default dict) }}{{ include "trellis.ownPriorityClass" . }}
{{- end }}
{{- end }}

{{/* A numeric tag arrives as a float, which toJson prints without an exponent. */}}
{{- define "trellis.tag" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion }}
{{- kindIs "string" $tag | ternary $tag (toJson $tag) }}
{{- end }}

{{- define "trellis.image" -}}
{{ .Values.image.repository }}
{{- with .Values.image.digest }}@{{ . }}{{ else }}:{{ include "trellis.tag" . }}{{ end }}
{{- end }}

{{/* The Secret with the certificates; empty without TLS. */}}
{{- define "trellis.tlsSecret" -}}
{{- if .Values.tls.secret }}{{ .Values.tls.secret }}
{{- else if .Values.tls.issuer.name }}{{ include "trellis.fullname" . }}-tls
{{- end }}
{{- end }}

{{/* The name that all nodes' certificates share. It resolves to every pod, ready or not. */}}
{{- define "trellis.peerName" -}}
{{ include "trellis.fullname" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The same name for a release without fullnameOverride. Arguments: root context, release. */}}
{{- define "trellis.peerNameOfRelease" -}}
{{- $root := index . 0 }}
{{- include "trellis.nameOfRelease" (list (index . 1) $root.Chart.Name) }}-peers.{{ $root.Release.Namespace }}.svc
{{- end }}

{{/* The DNS names of the client Service, as a JSON list. */}}
{{- define "trellis.serviceNames" -}}
{{- $name := include "trellis.fullname" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service (.Values.clusterDomain | default "cluster.local")) | toJson }}
{{- end }}

{{/* The number of pods. A restore runs only one, because the backup volume may be ReadWriteOnce. */}}
{{- define "trellis.podCount" -}}
{{ ternary .Values.replicas 1 (empty .Values.backup.restore) }}
{{- end }}
