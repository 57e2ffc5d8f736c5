{{- $isPlaintext := eq (get (include "trellis.settings" . | fromJson) "admin_tls") "off" }}
{{- $tls := $isPlaintext | ternary "" (include "trellis.tlsSecret" .) }}
{{- $upload := include "trellis.transferContainer" (list . "upload") }}
{{- $claim := include "trellis.backupClaim" . }}
{{- with .Values.backup }}
{{- if .schedule }}
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "trellis.metadata" (list $ (include "trellis.jobName" (list $ "backup"))) | nindent 2 }}
spec:
  schedule: {{ .schedule | quote }}
  {{- if .restore }}
  suspend: true
  {{- end }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      backoffLimit: 5
      # A pod that never starts would otherwise suppress all later backups.
      activeDeadlineSeconds: {{ include "trellis.backupDeadline" $ }}
      template:
        metadata: {{- include "trellis.jobPodMetadata" (list $ "backup") | nindent 10 }}
        spec:
          {{- $pod := include "trellis.jobPod" $ | fromYaml }}
          {{- /* A new pod for each failed upload would save another backup, and push an older one off the claim. */}}
          {{- if and $upload $claim }}{{ $_ := set $pod "restartPolicy" "OnFailure" }}{{ end }}
          {{- with .serviceAccountName }}{{ $_ := set $pod "serviceAccountName" . }}{{ end }}
          {{- toYaml $pod | nindent 10 }}
          {{ empty $upload | ternary "containers" "initContainers" }}:
            - name: backup
              {{- include "trellis.container" $ | nindent 14 }}
              args: [backup, save, /backups, --keep={{ int .keep }}]
              env:
                - {name: TRELLIS_ADDR, value: "{{ ternary "https" "http" (ne $tls "") }}://{{ include "trellis.peerName" $ }}:11302"}
                # Each shard is a release with its own backups. An older image ignores this variable, but would refuse the flag.
                - {name: TRELLIS_OWN_GROUP, value: "true"}
                {{- with .tokenSecret }}
                - {name: TRELLIS_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: token}}}
                {{- end }}
                {{- if $tls }}
                - {name: TRELLIS_CA, value: /etc/trellis-tls/ca.crt}
                {{- end }}
              {{- include "trellis.transferResources" $ | nindent 14 }}
              volumeMounts:
                - {{ include "trellis.backupMount" $ }}
                {{- if $tls }}
                - {name: tls, mountPath: /etc/trellis-tls, readOnly: true}
                {{- end }}
          {{- with $upload }}
          containers: {{- nindent 12 . }}
          {{- end }}
          volumes:
            {{- include "trellis.backupVolumes" (list $ $upload) | nindent 12 }}
            {{- if $tls }}
            - {name: tls, secret: {secretName: {{ quote $tls }}, items: [{key: ca.crt, path: ca.crt}]}}
            {{- end }}
{{- end }}
{{- if $claim }}
---
# Never runs by itself. `kubectl create job --from` starts a pod in which to list, verify and copy backups. A permanent pod
# would keep a ReadWriteOnce volume from the backup Jobs.
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "trellis.metadata" (list $ (include "trellis.jobName" (list $ "backup-tools"))) | nindent 2 }}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 7200
      ttlSecondsAfterFinished: 0
      template:
        metadata: {{- include "trellis.jobPodMetadata" (list $ "backup-tools") | nindent 10 }}
        spec:
          {{- include "trellis.jobPod" $ | nindent 10 }}
          containers:
            - name: tools
              {{- include "trellis.container" $ | nindent 14 }}
              args: [idle]
              {{- include "trellis.backupReaderResources" $ | nindent 14 }}
              volumeMounts: [{{ include "trellis.backupMount" $ }}]
          volumes: {{- include "trellis.backupVolumes" (list $ "") | nindent 12 }}
{{- end }}
{{- if .restore }}
---
# Completes when the restored node is ready. The restore itself is an init container of that node, so that the release never
# owns a volume that a rollback or pruning could delete.
apiVersion: batch/v1
kind: Job
metadata: {{- include "trellis.metadata" (list $ (include "trellis.jobName" (list $ "restore"))) | nindent 2 }}
spec:
  template:
    metadata: {{- include "trellis.jobPodMetadata" (list $ "restore") | nindent 6 }}
    spec:
      {{- include "trellis.jobPod" $ | nindent 6 }}
      containers:
        - name: wait
          {{- include "trellis.container" $ | nindent 10 }}
          args: [health, --wait=3600, "--addr=http://{{ include "trellis.fullname" $ }}-0.{{ include "trellis.peerName" $ }}:11302"]
          {{- include "trellis.smallResources" $ | nindent 10 }}
{{- end }}
{{- end }}
