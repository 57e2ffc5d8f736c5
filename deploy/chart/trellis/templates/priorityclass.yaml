{{- /* Kubernetes refuses a pod whose class does not exist, so the class stays as long as any pod template names it. */}}
{{- $name := include "trellis.ownPriorityClass" . }}
{{- $used := list (include "trellis.priorityClassName" .) }}
{{- if (.Values.proxy).enabled }}
{{- $used = append $used (include "trellis.proxyState" . | fromJson).template.spec.priorityClassName }}
{{- end }}
{{- if and .Values.partition (not (has $name $used)) }}
{{- /* Pods below the partition are recreated from the previous template. */}}
{{- with dig "status" "currentRevision" "" (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "trellis.fullname" .)) }}
{{- $revision := lookup "apps/v1" "ControllerRevision" $.Release.Namespace . }}
{{- $used = append $used (dig "data" "spec" "template" "spec" "priorityClassName" "" $revision) }}
{{- end }}
{{- end }}
{{- if has $name $used }}
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {{- omit (include "trellis.metadata" (list . $name) | fromYaml) "namespace" | toYaml | nindent 2 }}
# The highest value below the system's classes. Preemption by a higher one can ignore the PodDisruptionBudget.
value: 1000000000
description: Keeps applications from preempting the nodes and proxies of Trellis.
{{- end }}
