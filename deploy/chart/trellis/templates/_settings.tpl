{{/* The server settings that all nodes share, as a JSON object. */}}
{{- define "trellis.settings" -}}
{{- $tls := .Values.tls }}
{{- $any := .Values.ipv6 | default false | ternary "[::]" "0.0.0.0" }}
{{- $listen := list }}
{{- if not $tls.required }}{{ $listen = append $listen (trimAll "[]" $any) }}{{ end }}
{{- if $tls.clients }}{{ $listen = append $listen (printf "tls:%s:11304" $any) }}{{ end }}
{{- $settings := dict "data_dir" "/var/lib/trellis/node" "listen" $listen "rejoin" true "admin_auth" "remote" }}
{{- $_ := set $settings "peer_listen" (printf "%s:11301" $any) }}
{{- $_ := set $settings "admin_listen" (printf "%s:11302" $any) }}
{{- if .Values.accessSecret }}
{{- $_ := set $settings "admin_access" "/etc/trellis-access/access.toml" }}
{{- end }}
{{- if include "trellis.tlsSecret" . }}
{{- $_ := set $settings "tls_dir" "/etc/trellis-tls" }}
{{- $_ := set $settings "admin_tls" "both" }}
{{- end }}
{{- if $tls.clientCaSecret }}
{{- $_ := set $settings "tls_dir" "/etc/trellis-client-tls" }}
{{- $_ := set $settings "tls_clients" "certificate" }}
{{- end }}
{{- if ne $tls.peers "off" }}
{{- $names := list (include "trellis.peerName" .) }}
{{- range .Values.groups }}
{{- $names = append $names (include "trellis.peerNameOfRelease" (list $ .)) }}
{{- end }}
{{- $_ := set $settings "peer_tls" $tls.peers }}
{{- $_ := set $settings "peer_tls_dir" "/etc/trellis-tls" }}
{{- $_ := set $settings "peer_tls_names" $names }}
{{- end }}
{{- if .Values.api.enabled }}
{{- $hosts := concat (include "trellis.serviceNames" . | fromJsonArray) ($tls.extraNames | default list) }}
{{- if (.Values.ingress).enabled }}{{ $hosts = append $hosts .Values.ingress.host }}{{ end }}
{{- $_ := set $settings "api_listen" (printf "%s:11303" $any) }}
{{- $_ := set $settings "api_hosts" $hosts }}
{{- $_ := set $settings "api_auth" (eq (toString .Values.config.admin_auth) "all" | ternary "all" "remote") }}
{{- if include "trellis.tlsSecret" . }}
{{- $_ := set $settings "api_tls" ($tls.required | default false | ternary "required" "both") }}
{{- end }}
{{- end }}
{{- range $key, $value := .Values.config }}
{{- /* YAML reads an unquoted `off` as false. */}}
{{- $isOff := and (regexMatch "_tls$|_listen$|^log$" $key) (kindIs "bool" $value) (not $value) }}
{{- $_ := set $settings $key ($isOff | ternary "off" $value) }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{/* A setting after `env` has been applied, or nothing if it has a valueFrom. Arguments: root context, the setting's name. */}}
{{- define "trellis.effectiveSetting" -}}
{{- $root := index . 0 }}
{{- $key := index . 1 }}
{{- $value := get (include "trellis.settings" $root | fromJson) $key }}
{{- range $root.Values.env }}
{{- if eq .name (printf "TRELLIS_%s" (upper $key)) }}{{ $value = get . "value" }}{{ end }}
{{- end }}
{{- $value }}
{{- end }}

{{/* The names of the variables in `env`, as a JSON list. */}}
{{- define "trellis.envNames" -}}
{{- $names := list }}
{{- range .Values.env }}{{ $names = append $names .name }}{{ end }}
{{- toJson $names }}
{{- end }}

{{/*
The settings as environment variables. As part of the pod template they change with the pod, so a pod that restarts during a
rollout keeps the settings of its own revision. A variable of the same name in `env` replaces a setting.
*/}}
{{- define "trellis.settingsEnv" -}}
{{- $replaced := include "trellis.envNames" . | fromJsonArray }}
{{- range $key, $value := include "trellis.settings" . | fromJson }}
{{- $variable := printf "TRELLIS_%s" (upper $key) }}
{{- if kindIs "slice" $value }}{{ $value = join "," $value }}
{{- else if not (kindIs "string" $value) }}{{ $value = toJson $value }}
{{- end }}
{{- if not (has $variable $replaced) }}
- {name: {{ $variable }}, value: {{ replace "$" "$$" $value | quote }}}
{{- end }}
{{- end }}
{{- end }}

{{/* The ports that clients connect to, as a JSON object of names and numbers. */}}
{{- define "trellis.clientPorts" -}}
{{- $ports := dict }}
{{- if not .Values.tls.required }}{{ $_ := set $ports "beanstalk" 11300 }}{{ end }}
{{- if .Values.tls.clients }}{{ $_ := set $ports "beanstalk-tls" 11304 }}{{ end }}
{{- if .Values.api.enabled }}{{ $_ := set $ports "api" 11303 }}{{ end }}
{{- toJson $ports }}
{{- end }}
