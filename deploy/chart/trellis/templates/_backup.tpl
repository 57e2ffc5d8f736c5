{{/* The backup to restore or verify: "latest", a file name, or "-" for standard input. Empty if there is none. */}}
{{- define "trellis.chosenBackup" -}}
{{ .Values.backup.restore | default .Values.backup.verify | default "" }}
{{- end }}

{{/* Given a directory, the backup commands choose its newest backup. */}}
{{- define "trellis.restorePath" -}}
{{- $backup := include "trellis.chosenBackup" . }}
{{- get (dict "latest" "/backups" "-" "-") $backup | default (printf "/backups/%s" $backup) }}
{{- end }}

{{/* The name of the claim for backups; empty if there is none. */}}
{{- define "trellis.backupClaim" -}}
{{- if .Values.backup.claim }}{{ .Values.backup.claim }}
{{- else if (.Values.backup.storage).size }}{{ include "trellis.fullname" . }}-backups
{{- end }}
{{- end }}

{{/* This release's directory on the claim; empty for the top directory. */}}
{{- define "trellis.backupDirectory" -}}
{{- with .Values.backup }}{{ if and (include "trellis.backupClaim" $) .directory (ne (toString .directory) ".") }}{{ .directory }}{{ end }}{{ end }}
{{- end }}

{{/* The mount of /backups, as a JSON object. */}}
{{- define "trellis.backupMount" -}}
{{- $mount := dict "name" "trellis-backups" "mountPath" "/backups" }}
{{- with include "trellis.backupDirectory" . }}{{ $_ := set $mount "subPath" . }}{{ end }}
{{- toJson $mount }}
{{- end }}

{{- define "trellis.readOnlyBackupMount" -}}
{{ set (include "trellis.backupMount" . | fromJson) "readOnly" true | toJson }}
{{- end }}

{{/* The volumes of a pod that mounts /backups. Arguments: root context, and its upload or download container, if any. */}}
{{- define "trellis.backupVolumes" -}}
{{- $backup := (index . 0).Values.backup }}
{{- with include "trellis.backupClaim" (index . 0) -}}
- {name: trellis-backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
{{- else -}}
- {name: trellis-backups, emptyDir: {}}
{{- end }}
{{- if and (index . 1) $backup.volumes }}
{{ toYaml $backup.volumes }}
{{- end }}
{{- end }}

{{/* The user's container, completed to a list item; empty if it has no image. Arguments: root context, "upload" or "download". */}}
{{- define "trellis.transferContainer" -}}
{{- $root := index . 0 }}{{ $name := index . 1 }}
{{- $given := get $root.Values.backup $name | default dict | deepCopy }}
{{- if $given.image }}
{{- $provided := dict "BACKUP_PREFIX" (printf "%s/%s" $root.Release.Namespace (include "trellis.fullname" $root)) }}
{{- if eq $name "download" }}{{ $_ := set $provided "BACKUP_RESTORE" (include "trellis.chosenBackup" $root) }}{{ end }}
{{- /* Server-side apply rejects a variable that appears twice. */}}
{{- range $given.env }}{{ $_ := unset $provided .name }}{{ end }}
{{- $env := list }}
{{- range $variable, $value := $provided }}{{ $env = append $env (dict "name" $variable "value" $value) }}{{ end }}
{{- $mount := include (eq $name "upload" | ternary "trellis.readOnlyBackupMount" "trellis.backupMount") $root | fromJson }}
{{- $container := merge (include "trellis.securityContext" $root | fromYaml) (include "trellis.transferResources" $root | fromYaml) }}
{{- $_ := set $container "terminationMessagePolicy" "FallbackToLogsOnError" }}
{{- $container = mergeOverwrite $container $given (dict "name" $name) }}
{{- $_ := set $container "env" (concat $env ($given.env | default list)) }}
{{- $_ := set $container "volumeMounts" (prepend ($given.volumeMounts | default list) $mount) }}
{{- list $container | toYaml }}
{{- end }}
{{- end }}

{{- define "trellis.backupDeadline" -}}
{{ .Values.backup.deadlineSeconds | default 14400 | int }}
{{- end }}
