{{- $name := include "trellis.fullname" . }}
{{- $selector := include "trellis.serverSelector" . }}
{{- $restore := .Values.backup.restore }}
{{- $download := and $restore (include "trellis.transferContainer" (list . "download")) }}
{{- $recovery := (.Values.recovery).pod }}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- if and (eq .Values.spread.machines "ScheduleAnyway") (not (hasKey $affinity "podAntiAffinity")) }}
{{- /* On machines without a zone label, the scheduler ignores all ScheduleAnyway constraints, including the one for machines. */}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromYaml $selector)) }}
{{- $preferred := list (dict "weight" 100 "podAffinityTerm" $term) }}
{{- $_ := set $affinity "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $preferred) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "trellis.metadata" (list . $name) | nindent 2 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ include "trellis.podCount" . }}
  # No pod becomes ready before a majority is running, so they must start together.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: {{ if or $restore $recovery }}0{{ else }}{{ .Values.partition }}{{ end }}}}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- include "trellis.podLabels" (list . (merge (fromYaml $selector) (.Values.podLabels | default dict))) | nindent 8 }}
      annotations: {{- merge dict (.Values.podAnnotations | default dict) (dict "kubectl.kubernetes.io/default-container" "trellis") | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ and $download .Values.backup.serviceAccountName | default $name | quote }}
      {{- $pod := include "trellis.pod" . | fromYaml }}
      {{- with include "trellis.priorityClassName" . }}{{ $_ := set $pod "priorityClassName" . }}{{ end }}
      {{- toYaml $pod | nindent 6 }}
      # The preStop drain, the wait after SIGTERM, and time for the process to exit.
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds (include "trellis.drainTimeoutSeconds" .) 30 }}
      {{- with $affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- $replaced := list }}
        {{- range .Values.topologySpreadConstraints }}
        {{- $replaced = append $replaced .topologyKey }}
        - {{ merge (deepCopy .) (hasKey . "labelSelector" | ternary dict (dict "labelSelector" (dict "matchLabels" (fromYaml $selector)))) | toJson }}
        {{- end }}
        {{- if not (has "kubernetes.io/hostname" $replaced) }}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: {{ .Values.spread.machines }}
          {{- if eq .Values.spread.machines "DoNotSchedule" }}
          # With fewer than three usable machines, as while one is cordoned, no machine gets a second pod.
          minDomains: 3
          # A tainted machine, such as a control plane, would otherwise count as an empty one and limit all others to one pod.
          nodeTaintsPolicy: Honor
          {{- end }}
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- end }}
        {{- if not (has "topology.kubernetes.io/zone" $replaced) }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.spread.zones }}
          {{- if eq .Values.spread.zones "DoNotSchedule" }}
          # Two zones would otherwise satisfy the constraint, although one of them then has a majority.
          minDomains: 3
          nodeTaintsPolicy: Honor
          {{- end }}
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
        {{- end }}
      {{- if or $restore $recovery .Values.extraInitContainers }}
      initContainers:
        {{- with .Values.extraInitContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with $download }}
        {{- nindent 8 . }}
        {{- end }}
        {{- if $restore }}
        - name: restore
          {{- if eq $restore "-" }}
          stdin: true
          stdinOnce: true
          {{- end }}
          args:
            - restore
            - {{ include "trellis.restorePath" . | quote }}
            - --if-empty
            - --config=/etc/trellis/$(POD_NAME).toml
            # The other members are not running, so do not wait for them.
            - --initial-members={{ $name }}-0={{ $name }}-0.{{ $name }}-peers:11301
          {{- include "trellis.nodeContainer" . | nindent 10 }}
            - {{ include "trellis.readOnlyBackupMount" . }}
        {{- end }}
        {{- if $recovery }}
        - name: recover
          args:
            - recover
            - --give-up={{ .Values.recovery.cluster }}
            - --if-needed
            - --only-on={{ $recovery }}
            - --config=/etc/trellis/$(POD_NAME).toml
            {{- if .Values.recovery.force }}
            - --force
            {{- end }}
          {{- include "trellis.nodeContainer" . | nindent 10 }}
        {{- end }}
      {{- end }}
      containers:
        - name: trellis
          args: [serve, --config, /etc/trellis/$(POD_NAME).toml]
          {{- include "trellis.nodeContainer" . | nindent 10 }}
          ports:
            - {name: peer, containerPort: 11301}
            - {name: admin, containerPort: 11302}
            {{- range $port, $number := include "trellis.clientPorts" . | fromJson }}
            - {name: {{ $port }}, containerPort: {{ $number }}}
            {{- end }}
          # Replaying a long log can take minutes.
          startupProbe:
            httpGet: {path: /startupz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          # Checks only the process: a restart does not help a node that has lost its majority.
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop: {exec: {command: [/trellis, drain, --wait={{ .Values.drainSeconds }}]}}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}-members}}
        {{- with include "trellis.tlsSecret" . }}
        - {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.tls.clientCaSecret }}
        # A node reads its key and the clients' CA from one directory. Only ca.crt is taken from the clients' Secret, because
        # cert-manager also stores the CA's private key there.
        - name: client-tls
          projected:
            defaultMode: 0440
            sources:
              - secret:
                  name: {{ include "trellis.tlsSecret" $ | quote }}
                  items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
              - secret:
                  name: {{ quote . }}
                  items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
        {{- with .Values.accessSecret }}
        - {name: access, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- if $restore }}
        {{- include "trellis.backupVolumes" (list . $download) | nindent 8 }}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        accessModes: [{{ .Values.storage.accessMode }}]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
