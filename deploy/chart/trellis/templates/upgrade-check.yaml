{{- /*
Helm runs these Jobs before it changes anything, and stops if one fails. A rollback runs the hook of the revision that it
returns to. It is often a repair, so only a loss of the quorum refuses it.

They mount none of the nodes' Secrets or volumes, which the upgrade may be about to create.
*/}}
{{- $check := .Values.upgradeCheck | default dict }}
{{- $isEnabled := dig "enabled" true $check }}
{{- if or $isEnabled .Values.backup.verify }}
{{- $readsBackup := not (has (include "trellis.chosenBackup" .) (list "" "-")) }}
{{- $replacesCluster := or .Values.backup.restore (.Values.recovery).pod }}
{{- $cleanup := dict "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $account := include "trellis.jobName" (list . "check") }}
# Argo CD also runs the hooks before the first installation, when the release's ServiceAccount does not exist yet.
apiVersion: v1
kind: ServiceAccount
{{- $first := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-1" }}
metadata: {{- include "trellis.metadata" (list . $account dict (merge $first $cleanup)) | nindent 2 }}
automountServiceAccountToken: false
{{- range $action := $isEnabled | ternary (list "upgrade" "rollback") (list "upgrade") }}
{{- $isUpgrade := eq $action "upgrade" }}
{{- $download := and $isUpgrade $readsBackup (include "trellis.transferContainer" (list $ "download")) }}
---
apiVersion: batch/v1
kind: Job
{{- $hook := dict "helm.sh/hook" (printf "pre-%s" $action) "helm.sh/hook-output-log-policy" "hook-failed" }}
metadata: {{- include "trellis.metadata" (list $ (include "trellis.jobName" (list $ (printf "%s-check" $action))) dict (merge $hook $cleanup)) | nindent 2 }}
spec:
  backoffLimit: 0
  # Helm has its own timeout, but a GitOps tool would wait forever for a pod that cannot start.
  activeDeadlineSeconds: {{ if and $isUpgrade $readsBackup }}{{ include "trellis.backupDeadline" $ }}{{ else }}900{{ end }}
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "trellis.jobPodMetadata" (list $ (printf "%s-check" $action)) | nindent 6 }}
    spec:
      {{- $podAccount := and $download $.Values.backup.serviceAccountName | default $account }}
      {{- set (include "trellis.jobPod" $ | fromYaml) "serviceAccountName" $podAccount | toYaml | nindent 6 }}
      {{- with $download }}
      initContainers: {{- nindent 8 . }}
      {{- end }}
      containers:
        {{- if $isEnabled }}
        - name: cluster
          {{- include "trellis.container" $ | nindent 10 }}
          args:
            - upgrade
            - check
            - --allow-no-cluster
            - --addr=http://{{ include "trellis.peerName" $ }}:11302
            - --wait=5
            {{- /* A count of 0 is refused as long as the cluster has a quorum. */}}
            - --replicas={{ if and $isUpgrade $replacesCluster }}0{{ else }}{{ include "trellis.podCount" $ }}{{ end }}
            {{- if or (not $isUpgrade) $check.allowMissingVoters $replacesCluster }}
            - --allow-missing
            {{- end }}
          {{- include "trellis.smallResources" $ | nindent 10 }}
        {{- end }}
        {{- if $isUpgrade }}
        - name: settings
          {{- include "trellis.container" $ | nindent 10 }}
          args: [config, check, --skip-files, --name=check, "--peer-address={{ include "trellis.peerName" $ }}:11301"]
          env:
            {{- /* A value from a Secret or ConfigMap is left out, so the setting that it would replace is checked instead. */}}
            {{- $literal := list }}
            {{- range $.Values.env }}
            {{- if and (hasPrefix "TRELLIS_" .name) (not .valueFrom) (not (contains "$(" (toString .value))) }}{{ $literal = append $literal . }}{{ end }}
            {{- end }}
            {{- $values := set (omit $.Values "env") "env" $literal }}
            {{- include "trellis.settingsEnv" (dict "Values" $values "Release" $.Release "Chart" $.Chart) | trim | nindent 12 }}
            {{- with $literal }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- include "trellis.smallResources" $ | nindent 10 }}
        {{- if $readsBackup }}
        - name: backup
          {{- include "trellis.container" $ | nindent 10 }}
          args: [backup, verify, {{ include "trellis.restorePath" $ | quote }}]
          {{- include "trellis.backupReaderResources" $ | nindent 10 }}
          volumeMounts: [{{ include "trellis.readOnlyBackupMount" $ }}]
      volumes: {{- include "trellis.backupVolumes" (list $ $download) | nindent 8 }}
        {{- end }}
        {{- end }}
{{- end }}
{{- end }}
