{{- /* Refuses backups and restores that cannot work, or that could use another release's backups. Renders nothing. */}}
{{- $backup := .Values.backup }}
{{- $claim := include "trellis.backupClaim" . }}
{{- $uploads := and $backup.schedule ($backup.upload).image }}
{{- if and $backup.claim ($backup.storage).size }}
{{- fail "set only one of backup.claim, for an existing claim, and backup.storage.size, for a new one" }}
{{- end }}
{{- $chosen := include "trellis.chosenBackup" . }}
{{- $value := empty $backup.restore | ternary "backup.verify" "backup.restore" }}
{{- if eq $chosen "-" }}
{{- if or .Release.IsUpgrade (not $backup.restore) ($backup.download).image }}
{{- fail "only backup.restore can read standard input, and only in an installation without backup.download" }}
{{- end }}
{{- else if and $chosen (not $claim) (not ($backup.download).image) }}
{{- fail (printf "%s needs backup.storage.size, backup.claim or backup.download.image" $value) }}
{{- end }}

{{- with $backup.schedule }}
{{- if not (or $claim $uploads) }}
{{- fail "backup.schedule needs backup.storage.size, backup.claim or backup.upload.image" }}
{{- end }}
{{- if not $backup.tokenSecret }}
{{- fail "backup.schedule needs backup.tokenSecret, because the nodes refuse a backup without a token" }}
{{- end }}
{{- if not (or (get (include "trellis.settings" $ | fromJson) "admin_access") (has "TRELLIS_ADMIN_ACCESS" (include "trellis.envNames" $ | fromJsonArray))) }}
{{- fail "backup.schedule needs accessSecret, because the admin port accepts only the tokens in that file" }}
{{- end }}

{{- /* Kubernetes rejects a malformed schedule, but accepts one such as February 30, which never comes. */}}
{{- $fields := splitList " " (lower .) }}
{{- if and (eq (len $fields) 5) (has (last $fields) (list "*" "?")) (regexMatch "^3[01](,3[01])*$" (index $fields 2)) }}
{{- $shortMonths := contains "30" (index $fields 2) | ternary "0?2|feb" "0?[2469]|11|feb|apr|jun|sep|nov" }}
{{- if regexMatch (printf "^(%s)(,(%s))*$" $shortMonths $shortMonths) (index $fields 3) }}
{{- fail (printf "backup.schedule %q never runs, because that month has no such day" .) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* A restore of "latest" and an upload take whatever is in the directory, so it must be this release's alone. */}}
{{- if and $claim (or $uploads (eq $chosen "latest")) }}
{{- $action := eq $chosen "latest" | ternary (printf "%s=latest" $value) "backup.upload" }}
{{- $advice := eq $chosen "latest" | ternary (printf "set %s to a file name" $value) "give each release its own backup.directory" }}
{{- $unseen := .Values.groups | default list }}
{{- range (lookup "batch/v1" "CronJob" .Release.Namespace "").items }}
{{- $release := dig "metadata" "labels" "app.kubernetes.io/instance" "" . }}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/name" "" .) "trellis" }}
{{- $unseen = without $unseen $release }}
{{- $pod := .spec.jobTemplate.spec.template.spec }}
{{- range $volume := ne $release $.Release.Name | ternary $pod.volumes list }}
{{- range (first $pod.containers).volumeMounts }}
{{- if and (eq .name $volume.name) (eq (dig "persistentVolumeClaim" "claimName" "" $volume) $claim) (eq (.subPath | default "") (include "trellis.backupDirectory" $)) }}
{{- fail (printf "%s could take the backups of release %s, which uses the same directory of claim %s: %s" $action $release $claim $advice) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- /* `helm template` sees no other release, and neither does the first installation after a disaster. */}}
{{- if and $backup.claim (without $unseen .Release.Name) (not $backup.directory) }}
{{- fail (printf "%s could take the backups of another shard, if they share claim %s: %s, or set backup.directory=. if only this release uses the claim" $action $backup.claim $advice) }}
{{- end }}
{{- end }}
