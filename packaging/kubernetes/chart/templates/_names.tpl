{{- define "labels" -}}
app.kubernetes.io/name: klamm
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
{{- /* The first three vote on metadata; with two, both would be needed. */ -}}
{{- define "voters" -}}
{{- $voters := list }}
{{- range $node := until (int (min 3 .Values.nodes)) }}
{{- $voters = append $voters (printf "%d@%s-%d.%s-brokers:9093" $node $.Release.Name $node $.Release.Name) }}
{{- end }}
{{- join "," $voters }}
{{- end }}
{{- define "restarter" -}}
app.kubernetes.io/name: klamm-restarter
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
{{- /* What all pods have. OpenShift chooses their user id itself, and refuses others. */ -}}
{{- define "pod" -}}
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}
