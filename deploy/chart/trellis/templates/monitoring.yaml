{{- $name := include "trellis.fullname" . }}
{{- with .Values.monitoring.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "trellis.metadata" (list $ $name .labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "trellis.selector" $ | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - {port: admin, path: /metrics, interval: {{ .interval }}}
{{- end }}
{{- end }}
{{- with .Values.monitoring.rules }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "trellis.metadata" (list $ $name .labels) | nindent 2 }}
{{- $groups := append ($.Files.Get "files/rules.yaml" | fromYaml).groups (include "trellis.releaseRules" $ | fromYaml) }}
{{- if and .manualUrl .runbookBaseUrl }}{{ fail "set only one of monitoring.rules.manualUrl and runbookBaseUrl" }}{{ end }}
{{- $suffix := empty .manualUrl | ternary ".md" ".html" }}
{{- with $base := or .runbookBaseUrl (and .manualUrl (printf "%s/runbooks" (trimSuffix "/" .manualUrl))) }}
{{- range $groups }}
{{- range .rules }}
{{- $_ := set .annotations "runbook_url" (printf "%s/%s" (trimSuffix "/" $base) (base .annotations.runbook_url | replace ".md" $suffix)) }}
{{- end }}
{{- end }}
{{- end }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
{{- end }}
{{- with .Values.monitoring.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "trellis.metadata" (list $ (printf "%s-dashboard" $name) .labels) | nindent 2 }}
data:
  trellis.json: |
    {{- $.Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}
