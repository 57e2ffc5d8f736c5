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
      runbook_url: docs/runbooks/TrellisNotScraped.md
  {{- if and .Values.backup.schedule (not .Values.backup.restore) }}
  - alert: TrellisBackupMissing
    expr: max by (namespace, job) (trellis_backup_timestamp_seconds{{ $nodes }}) == 0
    for: 26h
    labels: {severity: warning}
    annotations:
      summary: Backups of {{ $namespace }}/{{ $name }} are scheduled, but none has succeeded
      runbook_url: docs/runbooks/TrellisBackupStale.md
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
      runbook_url: docs/runbooks/TrellisBackupStale.md
  {{- end }}
{{- end }}
