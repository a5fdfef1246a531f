{{- /*
The HTTP ports as the settings have them, as a JSON list of {name, port, scheme}. Each is the first listener on all addresses.
The kubelet has no client certificate, so it cannot probe a listener that requires one.
*/ -}}
{{- define "klamm.httpPorts" -}}
{{- $settings := default dict .Values.settings }}
{{- $ports := list }}
{{- range list "registry registry 8081" "connect connect 8083" "sql sql 8088" "proxy proxy 8082" "catalog table 8181" "admin admin 9644" }}
{{- $row := splitList " " . }}
{{- $name := first $row }}
{{- $setting := printf "klamm.%s.listeners" (index $row 1) }}
{{- $schemes := and (eq $name "admin") (get $settings "klamm.http.truststore.location") | empty | ternary "https?" "http" }}
{{- $found := list }}
{{- range splitList "," (get $settings $setting | toString | lower) }}
{{- if regexMatch (printf `^%s://(|0\.0\.0\.0|\[::\]):[0-9]+/*$` $schemes) (trim .) }}
{{- $found = append $found (trim . | trimAll "/") }}
{{- end }}
{{- end }}
{{- if and (eq $name "admin") (hasKey $settings $setting) (not $found) }}
{{- fail "settings: klamm.admin.listeners needs a listener for the probes: on all addresses, as in https://:9644, and with http if klamm.http.truststore.location requires client certificates" }}
{{- end }}
{{- $listener := append $found (printf "%s://:%s" (eq $name "admin" | ternary "http" (include "klamm.httpScheme" $)) (last $row)) | first | splitList ":" }}
{{- $ports = append $ports (dict "name" $name "port" (last $listener) "scheme" (first $listener | upper)) }}
{{- end }}
{{- toJson $ports }}
{{- end }}
{{- /* The scheme of a part's port without a setting. It takes the passwords of the listeners, so it has TLS if they all have. */ -}}
{{- define "klamm.httpScheme" -}}
{{- $isExternalPlain := and (include "klamm.external" .) (not (hasSuffix "SSL" .Values.external.protocol)) }}
{{- and (hasSuffix "SSL" (include "klamm.clientProtocol" .)) (not $isExternalPlain) | ternary "https" "http" }}
{{- end }}
{{- /* The scheme of the admin port. */ -}}
{{- define "klamm.probeScheme" -}}
{{- (include "klamm.httpPorts" . | fromJsonArray | last).scheme }}
{{- end }}
