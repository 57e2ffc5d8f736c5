{{- /* Refuses combinations of values that the schema cannot explain well. Renders nothing. */}}
{{- $name := include "trellis.fullname" . }}

{{- /* Selectors are immutable and hold only the release's name. All charts of a release share .Release, so they can find each other. */}}
{{- $first := get .Release "trellisChart" | default .Template.BasePath }}
{{- if ne $first .Template.BasePath }}
{{- fail (printf "release %s includes the Trellis chart twice (%s and %s), so its Services would mix the two clusters: install each as its own release" .Release.Name (dir $first) (dir .Template.BasePath)) }}
{{- end }}
{{- $_ := set .Release "trellisChart" $first }}

{{- $tls := .Values.tls }}
{{- if and (or $tls.clients (ne $tls.peers "off")) (not (include "trellis.tlsSecret" .)) }}
{{- fail "tls.peers and tls.clients need tls.secret or tls.issuer.name" }}
{{- end }}
{{- if and $tls.required (not $tls.clients) }}
{{- fail "tls.required closes the plaintext client port, so it needs tls.clients=true" }}
{{- end }}
{{- if $tls.clientCaSecret }}
{{- if not $tls.clients }}
{{- fail "tls.clientCaSecret applies to the TLS port for clients, so it needs tls.clients=true" }}
{{- end }}
{{- if eq $tls.clientCaSecret (include "trellis.tlsSecret" .) }}
{{- fail "tls.clientCaSecret names the nodes' Secret, whose CA the peer port trusts: put the clients' CA in another Secret" }}
{{- end }}
{{- $directory := "/etc/trellis-client-tls" }}
{{- if ne (include "trellis.effectiveSetting" (list . "tls_dir") | clean) $directory }}
{{- fail "tls.clientCaSecret would have no effect: remove config.tls_dir, or TRELLIS_TLS_DIR from env" }}
{{- end }}
{{- if eq (include "trellis.effectiveSetting" (list . "peer_tls_dir") | clean) $directory }}
{{- fail "the peer port would trust the CA in tls.clientCaSecret: remove config.peer_tls_dir, or TRELLIS_PEER_TLS_DIR from env" }}
{{- end }}
{{- end }}

{{- $hasAccessFile := or .Values.accessSecret .Values.config.admin_access (has "TRELLIS_ADMIN_ACCESS" (include "trellis.envNames" . | fromJsonArray)) }}
{{- if and (ne (.Values.config.listen_auth | default "none") "none") (not $hasAccessFile) }}
{{- fail "config.listen_auth needs accessSecret, whose [[client]] entries give the clients their rights" }}
{{- end }}

{{- /* Requiring tokens without being asked would lock out the clients of a release that has none. */}}
{{- $choosesAuth := or .Values.config.api_auth (has "TRELLIS_API_AUTH" (include "trellis.envNames" . | fromJsonArray)) }}
{{- if and .Values.api.enabled (not (or .Values.accessSecret .Values.config.admin_access $choosesAuth)) }}
{{- fail "api.enabled needs a choice of authentication: set accessSecret or config.api_auth=remote to require tokens, or config.api_auth=none to let everyone who can connect use and administer the HTTP API. Only the last keeps existing clients without a token working (docs/operations/kubernetes.md#tokens)" }}
{{- end }}

{{- $balancer := .Values.loadBalancer }}
{{- range $value, $isSet := dict "ingress.enabled" (.Values.ingress).enabled "loadBalancer.api" (and $balancer.enabled $balancer.api) }}
{{- if and $isSet (not $.Values.api.enabled) }}
{{- fail (printf "%s needs api.enabled=true" $value) }}
{{- end }}
{{- end }}
{{- if and (.Values.ingress).enabled (not .Values.ingress.host) }}
{{- fail "ingress.enabled needs ingress.host" }}
{{- end }}

{{- with .Values.recovery }}
{{- if ne (empty .pod) (empty .cluster) }}
{{- fail "set or clear recovery.pod and recovery.cluster together" }}
{{- end }}
{{- if and .force (not .pod) }}
{{- fail "set recovery.force=false when recovery.pod is empty, or the next recovery would be forced too" }}
{{- end }}
{{- if .pod }}
{{- if $.Values.backup.restore }}
{{- fail "backup.restore and recovery.pod cannot be set together" }}
{{- end }}
{{- if not (regexMatch (printf "^%s-[0-2]$" (regexQuoteMeta $name)) .pod) }}
{{- fail (printf "recovery.pod is %q, but must be %s-0, %s-1 or %s-2" .pod $name $name $name) }}
{{- end }}
{{- end }}
{{- end }}
