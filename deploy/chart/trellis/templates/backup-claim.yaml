{{- define "trellis.bindPod" -}}
metadata: {{- include "trellis.jobPodMetadata" (list . "backup-bind") | nindent 2 }}
spec:
  {{- include "trellis.jobPod" . | nindent 2 }}
  containers:
    - name: bind
      {{- include "trellis.container" . | nindent 6 }}
      args: [--version]
      {{- include "trellis.smallResources" . | nindent 6 }}
      volumeMounts: [{{ include "trellis.backupMount" . }}]
  volumes: {{- include "trellis.backupVolumes" (list . "") | nindent 4 }}
{{- end }}

{{- if (.Values.backup.storage).size }}
{{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
# No uninstallation, rollback or pruning deletes the backups.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "trellis.metadata" (list . (include "trellis.backupClaim" .) (dict "app.kubernetes.io/component" "backup") $keep) | nindent 2 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.storage.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources: {requests: {storage: {{ .Values.backup.storage.size | quote }}}}
---
# Most storage classes bind a claim only for its first pod. `helm --wait`, Flux and Argo CD would wait for the first backup.
# This Job saves none, because a backup of a reinstalled, empty cluster would become the latest.
apiVersion: batch/v1
kind: Job
{{- /* A Job's template is immutable, so another template needs another name. */}}
{{- $pod := include "trellis.bindPod" . }}
metadata: {{- include "trellis.metadata" (list . (include "trellis.jobName" (list . (printf "bind-%s" (sha256sum $pod | trunc 8))))) | nindent 2 }}
spec:
  template: {{- $pod | nindent 4 }}
{{- end }}
