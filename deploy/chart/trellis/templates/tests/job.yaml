{{- $name := include "trellis.fullname" . }}
# `helm test`: checks that all nodes are ready and one is the leader, and sends a job through the plaintext port if it is open.
# A shard gets no job, because `group add` refuses a cluster that has ever had one. With listen_auth, this pod may not put one.
apiVersion: v1
kind: Pod
metadata:
  {{- include "trellis.metadata" (list . (printf "%s-test" $name) (dict "app.kubernetes.io/component" "test")) | nindent 2 }}
  annotations:
    helm.sh/hook: test
    # The pod is kept after a success, for `helm test --logs`.
    helm.sh/hook-delete-policy: before-hook-creation
    {{- with .Values.jobAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "trellis.jobPod" . | nindent 2 }}
  containers:
    - name: test
      image: {{ .Values.testImage | quote }}
      command: [sh, -euc]
      args:
        - |
          leaders=
          for i in $(seq 0 {{ sub (include "trellis.podCount" . | int) 1 }}); do
            wget -qO- "http://{{ $name }}-$i.{{ $name }}-peers:11302/readyz" >/dev/null || { echo "{{ $name }}-$i is not ready"; exit 1; }
            leaders="$leaders $(wget -qO- "http://{{ $name }}-$i.{{ $name }}-peers:11302/metrics" | grep '^trellis_raft_is_leader ' | cut -d' ' -f2)"
          done
          echo "is the leader, by node:$leaders"
          [ "$(echo "$leaders" | tr -cd 1)" = 1 ] || { echo "expected exactly one leader"; exit 1; }
          {{- if not .Values.tls.required }}
          say() { printf "$1quit\r\n" | nc {{ $name }} 11300; }
          {{- if or .Values.groups (ne (.Values.config.listen_auth | default "none") "none") }}
          say 'list-tube-used\r\n' | tr -d '\r' | grep -x 'USING default'
          {{- else }}
          say 'use helm-test\r\nput 0 0 60 5\r\nhello\r\n'
          reserved=$(say 'watch helm-test\r\nignore default\r\nreserve-with-timeout 5\r\n' | tr -d '\r' | tail -n 2)
          echo "$reserved"
          id=$(echo "$reserved" | sed -n 's/^RESERVED \([0-9]*\) .*/\1/p')
          say "delete $id\r\n" | tr -d '\r' | grep -x DELETED
          {{- end }}
          {{- end }}
      {{- include "trellis.jobResources" (list . "10m" "16Mi" "64Mi") | nindent 6 }}
      {{- include "trellis.securityContext" . | nindent 6 }}
