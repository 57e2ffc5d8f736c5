{{- /* Refuses the proxies together with a guard that they would bypass: the nodes see only the proxy. Renders nothing. */}}
{{- if (.Values.proxy).enabled }}
{{- $advice := "set proxy.enabled=false, and give each application the proxy as a sidecar (docs/guides/proxy.md)" }}
{{- if .Values.tls.required }}
{{- fail (printf "proxy.enabled would let every pod avoid tls.required: %s" $advice) }}
{{- end }}

{{- /* The server also reads TRELLIS_listen_auth, which trellis.effectiveSetting does not find. */}}
{{- range .Values.env }}
{{- if and (regexMatch "^TRELLIS_LISTEN(_AUTH|_ALLOW)?$" (upper .name)) (or .valueFrom (ne .name (upper .name))) }}
{{- fail (printf "proxy.enabled could bypass %s in env, which the chart cannot check: move it to config, or %s" .name $advice) }}
{{- end }}
{{- end }}

{{- if not (has (include "trellis.effectiveSetting" (list . "listen_auth")) (list "" "none")) }}
{{- fail (printf "with listen_auth, proxy.enabled would give every pod the rights of the proxy: %s" $advice) }}
{{- end }}

{{- /* A list prints as "[a b]", and a variable as "a,b". */}}
{{- if regexMatch "[^][ ,]" (include "trellis.effectiveSetting" (list . "listen_allow")) }}
{{- fail (printf "with listen_allow, proxy.enabled would give every pod the address of the proxy: use networkPolicy.clients instead, or %s" $advice) }}
{{- end }}

{{- /* A plaintext listener that other pods can reach, such as 0.0.0.0, [::]:11300 or $(POD_IP). */}}
{{- $plaintext := `(^\[?|[ ,])(0\.0\.0\.0|::|\[::\]|\$\(\w+\))(:11300)?($|[], ])` }}
{{- if not (regexMatch $plaintext (include "trellis.effectiveSetting" (list . "listen"))) }}
{{- fail (printf "proxy.enabled needs the plaintext port 11300, which the setting listen closes: %s" $advice) }}
{{- end }}
{{- end }}
