{{- /* Refuses values with which the release would abandon or ignore its volumes. Renders nothing, and finds none without `lookup`. */}}
{{- $name := include "trellis.fullname" . }}
{{- $labels := include "trellis.serverSelector" . | fromYaml }}
{{- $selector := printf "app.kubernetes.io/name=trellis,app.kubernetes.io/instance=%s,app.kubernetes.io/component=server" .Release.Name }}
{{- $delete := printf "`kubectl -n %s delete pvc -l %s`" .Release.Namespace $selector }}

{{- /* Kubernetes gives each claim the labels of its StatefulSet's selector, and the name data-STATEFULSET-NUMBER. */}}
{{- $claims := list }}
{{- $names := list }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $hasLabels := deepEqual $labels (pick (.metadata.labels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component") }}
{{- if and $hasLabels (not .metadata.deletionTimestamp) }}
{{- $owner := regexReplaceAll "^data-|-[0-9]+$" .metadata.name "" }}
{{- $names = append $names $owner }}
{{- if eq $owner $name }}{{ $claims = append $claims . }}{{ end }}
{{- end }}
{{- end }}

{{- /* A release that has been renamed before has claims of both names, but its jobs are in those of the installed StatefulSet. */}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $running := list }}
{{- range without (uniq $names) $name }}
{{- if deepEqual $labels (dig "spec" "selector" "matchLabels" dict (lookup "apps/v1" "StatefulSet" $.Release.Namespace .)) }}{{ $running = append $running . }}{{ end }}
{{- end }}
{{- if and (not $installed) (or $running (and $names (not $claims))) }}
{{- $previous := first (concat $running $names) }}
{{- fail (printf "the jobs of this release are in the claims data-%s-N, and the name %s would start another cluster without them: undo the change, or set fullnameOverride=%s. To give up those jobs, save a backup, uninstall the release and run %s" $previous $name $previous $delete) }}
{{- end }}

{{- if and .Release.IsInstall .Values.backup.restore $claims }}
{{- fail (printf "backup.restore would have no effect, because the claim %s of an earlier installation still exists: install without backup.restore to use its jobs, or give them up with %s" (first $claims).metadata.name $delete) }}
{{- end }}

{{- /* A restore deletes the claims. A StatefulSet that already has the class may have kept claims from before it was recreated. */}}
{{- $class := .Values.storage.className }}
{{- $installedClass := dig "spec" "storageClassName" "" (dig "spec" "volumeClaimTemplates" (list dict) $installed | first) }}
{{- if and $class (ne $class $installedClass) (not .Values.backup.restore) }}
{{- range $claims }}
{{- $its := .spec.storageClassName | default "" }}
{{- if ne $its $class }}
{{- $wayOut := eq .status.phase "Pending" | ternary "That claim has never had a volume. If no other has, uninstall the release and run" "To change the class, restore a backup, and set the new class once that procedure has deleted the StatefulSet. To give up the jobs instead, uninstall the release and run" }}
{{- fail (printf "storage.className is %q, but the claim %s has the class %q, which cannot change: keep the earlier storage.className. %s %s" $class .metadata.name $its $wayOut $delete) }}
{{- end }}
{{- end }}
{{- end }}

{{- with .Values.backup.storage }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "%s-backups" $name) }}
{{- $its := dig "spec" "storageClassName" "" $claim }}
{{- if and $claim .size .className (ne .className $its) }}
{{- fail (printf "backup.storage.className is %q, but the claim %s-backups has the class %q, which cannot change: keep the earlier class, or give up any backups on that claim with `kubectl -n %s delete pvc %s-backups`" .className $name $its $.Release.Namespace $name) }}
{{- end }}
{{- end }}
