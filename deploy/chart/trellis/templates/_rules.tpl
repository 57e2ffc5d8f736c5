{{/*
The alerts that depend on what this release should have. Those in files/rules.yaml apply to every cluster that Prometheus sees.
Nodes are selected by pod, because the job's name depends on how they are scraped.
*/}}
{{- define "trellis.releaseRules" -}}
{{- $name := include "trellis.fullname" . }}
{{- $namespace := .Release.Namespace }}
{{- $nodes := printf "{namespace=%q, pod=~%q}" $namespace (printf "%s-[0-6]" $name) -}}
name: trellis-release
rules:
  - alert: TrellisReleaseNotScraped
    expr: absent(trellis_build_info{{ $nodes }})
    for: 5m
    labels: {severity: critical, job: {{ $name }}-peers}
    annotations:
      summary: Prometheus cannot scrape any node of {{ $namespace }}/{{ $name }}
      runbook_url: docs/runbooks/alerts.md#trellisreleasenotscraped
  {{- if (.Values.proxy).enabled }}
  {{- $proxy := include "trellis.proxyName" . }}
  {{- $daemonSet := printf "{namespace=%q, daemonset=%q}" $namespace $proxy }}
  {{- /* Kubernetes cuts the prefix of a pod's name to 58 characters. */}}
  {{- $proxies := printf "{namespace=%q, pod=~%q}" $namespace (printf "%s[a-z0-9]{5}" (printf "%s-" $proxy | trunc 58)) }}
  {{- /* A machine that is down has no clients either. Without kube-state-metrics, only the absence of all proxies is noticed. */}}
  - alert: TrellisProxyMissing
    expr: |
      max by (namespace) (kube_daemonset_status_desired_number_scheduled{{ $daemonSet }})
      - max by (namespace) (kube_daemonset_status_number_ready{{ $daemonSet }})
      > scalar(
        count(count by (node) (kube_pod_info{{ $proxies }}) and on (node) kube_node_status_condition{condition="Ready", status="true"} == 0)
        or vector(0)
      )
      or absent(trellis_proxy_connections{{ $proxies }})
    for: 10m
    labels: {severity: critical, job: {{ $proxy }}}
    annotations:
      summary: A machine has no proxy of {{ $namespace }}/{{ $name }}, so its clients cannot connect
      runbook_url: docs/runbooks/alerts.md#trellisproxymissing
  - alert: TrellisProxyDroppingClients
    expr: |
      sum by (namespace, pod) (increase(trellis_proxy_refused_connections_total{{ $proxies }}[10m])) > 0
      or sum by (namespace, pod) (increase(trellis_proxy_failed_sessions_total{{ $proxies }}[10m])) > 0
    labels: {severity: warning, job: {{ $proxy }}}
    annotations:
      summary: A proxy of {{ $namespace }}/{{ $name }} has refused or closed connections of its clients
      runbook_url: docs/runbooks/alerts.md#trellisproxydroppingclients
  {{- end }}
  {{- if and .Values.backup.schedule (not .Values.backup.restore) }}
  - alert: TrellisBackupMissing
    expr: max by (namespace, job) (trellis_backup_timestamp_seconds{{ $nodes }}) == 0
    for: 26h
    labels: {severity: warning}
    annotations:
      summary: Backups of {{ $namespace }}/{{ $name }} are scheduled, but none has succeeded
      runbook_url: docs/runbooks/alerts.md#trellisbackupmissing
  {{- /* The nodes count a backup once it is saved. Only the Job's result, from kube-state-metrics, covers the upload. */}}
  {{- $cronJob := printf "{namespace=%q, cronjob=%q}" $namespace (include "trellis.jobName" (list . "backup")) }}
  - alert: TrellisBackupFailing
    expr: |
      max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{{ $cronJob }})
      unless max by (namespace, cronjob) (kube_cronjob_status_last_successful_time{{ $cronJob }})
        >= max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{{ $cronJob }})
    for: {{ add (include "trellis.backupDeadline" .) 300 }}s
    labels: {severity: warning, job: {{ $name }}-peers}
    annotations:
      summary: The last scheduled backup of {{ $namespace }}/{{ $name }} was not saved or not uploaded
      runbook_url: docs/runbooks/alerts.md#trellisbackupfailing
  {{- end }}
{{- end }}
