{{- $name := include "klamm.fullname" . -}}
# Where clients begin: any broker tells them of all others. Each also serves the HTTP ports.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "klamm.labels" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- range include "klamm.httpPorts" . | fromJsonArray }}
    {{- /* Single sign-on needs one address for the console, to which an Ingress can lead. */}}
    {{- if or (ne .name "admin") (get (default dict $.Values.settings) "klamm.console.oidc.issuer") }}
    - {name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }}}
    {{- end }}
    {{- end }}
---
# Gives each broker a name of its own. Brokers find each other by them before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-brokers
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "klamm.labels" . | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    {{- range include "klamm.innerListeners" . | fromJsonArray }}
    - {name: {{ lower .name }}, port: {{ .port }}, targetPort: {{ lower .name }}}
    {{- end }}
