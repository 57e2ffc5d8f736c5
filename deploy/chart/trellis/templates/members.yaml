{{- /*
Each pod's identity. The first three pods form the cluster, and all others join it. Unlike the settings, this is not part of
the pod template, so that scaling restarts no pod.
*/}}
{{- $name := include "trellis.fullname" . }}
{{- $address := printf "%s-%%d.%s-peers:11301" $name $name }}
{{- $founders := ternary 1 3 (eq (int .Values.replicas) 1) }}
{{- $members := list }}{{ $addresses := list }}
{{- range $i := until $founders }}
{{- $addresses = append $addresses (printf $address $i) }}
{{- $members = append $members (printf "%s-%d=%s" $name $i (printf $address $i)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "trellis.metadata" (list . (printf "%s-members" $name)) | nindent 2 }}
data:
  {{- range $i := until 7 }}
  {{ $name }}-{{ $i }}.toml: |
    name = "{{ $name }}-{{ $i }}"
    peer_address = "{{ printf $address $i }}"
    {{ if lt $i $founders }}initial_members = {{ toJson $members }}{{ else }}join = {{ toJson $addresses }}{{ end }}
  {{- end }}
