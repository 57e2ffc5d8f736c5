{{- $name := include "trellis.fullname" . }}
{{- $hasProxies := (.Values.proxy).enabled }}
{{- $pod := include "trellis.jobPod" . | fromYaml }}
{{- if $hasProxies }}
{{- /* If only some machines have a proxy, the pod must run on one of them. It stays Pending if there is none. */}}
{{- $proxy := include "trellis.proxyValues" . | fromJson }}
{{- /* The default affinity excludes only serverless machines, on which the nodes cannot run either. */}}
{{- $default := `"operator":"NotIn","values":\["(fargate|virtual-kubelet)"\]` }}
{{- $narrows := contains `"operator"` (regexReplaceAll $default (toJson $proxy.affinity) "") }}
{{- if or $proxy.nodeSelector $narrows (not (has (dict "operator" "Exists") $proxy.tolerations)) }}
{{- $placement := pick (include "trellis.proxyPod" . | fromYaml).spec "nodeSelector" "affinity" "tolerations" }}
{{- $pod = merge (omit $pod "nodeSelector" "affinity" "tolerations") $placement }}
{{- end }}
{{- end }}
{{- /* The pod is kept after a success, for `helm test --logs`. */}}
{{- $hook := merge (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation") (.Values.jobAnnotations | default dict) }}
# `helm test`: checks that all nodes are ready and one is the leader, and sends a job through the plaintext port if it is open.
# With proxies, it also sends one through the proxy on its own machine.
# A shard gets no job, because `group add` refuses a cluster that has ever had one. With listen_auth, this pod may not put one.
apiVersion: v1
kind: Pod
metadata: {{- include "trellis.metadata" (list . (printf "%s-test" $name) (dict "app.kubernetes.io/component" "test") $hook) | nindent 2 }}
spec:
  {{- toYaml $pod | nindent 2 }}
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
          say() { printf "$1quit\r\n" | nc -w 10 "$service" 11300 | tr -d '\r'; }
          for service in {{ $name }}{{ if $hasProxies }} {{ include "trellis.proxyName" . }}{{ end }}; do
            echo "connecting to $service:11300"
            # A proxy that is just starting refuses connections.
            tries=0
            until say 'list-tube-used\r\n' | grep -x 'USING default'; do
              tries=$((tries + 1))
              [ "$tries" -lt 4 ] || { echo "$service does not answer"; exit 1; }
              sleep 2
            done
            {{- if not (or .Values.groups (ne (.Values.config.listen_auth | default "none") "none")) }}
            id=$(say 'use helm-test\r\nput 0 0 60 5\r\nhello\r\n' | sed -n 's/^INSERTED //p')
            [ -n "$id" ] || { echo "$service accepted no job"; exit 1; }
            say "reserve-job $id\r\ndelete $id\r\n" | grep -x DELETED
            {{- end }}
          done
          {{- end }}
      {{- include "trellis.jobResources" (list . "10m" "16Mi" "64Mi") | nindent 6 }}
      {{- include "trellis.securityContext" . | nindent 6 }}
