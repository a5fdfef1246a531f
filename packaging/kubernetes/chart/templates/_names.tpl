{{- /* A parent chart shares the names of these templates, so each begins with "klamm.". */ -}}
{{- /*
The name of the StatefulSet, with which all other names begin. Without an override it is the release's name, also in a parent chart.
The disks have that name too, and `helm template` cannot see whether they exist, so the default can never change.
*/ -}}
{{- define "klamm.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride }}
{{- else if contains (default "" .Values.nameOverride) .Release.Name }}
{{- .Release.Name }}
{{- else }}
{{- .Release.Name }}-{{ .Values.nameOverride }}
{{- end }}
{{- end }}
{{- /* The label that tells the clusters of one release apart. `.Chart.Name` is the alias that a parent chart has given. */ -}}
{{- define "klamm.name" -}}
{{- .Values.nameOverride | default (eq (include "klamm.fullname" .) .Release.Name | ternary "klamm" .Chart.Name) }}
{{- end }}
{{- define "klamm.labels" -}}
app.kubernetes.io/name: {{ include "klamm.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
{{- /* The first three vote on metadata; with two, both would be needed. */ -}}
{{- define "klamm.voters" -}}
{{- $name := include "klamm.fullname" . }}
{{- $port := (include "klamm.controllerListeners" . | fromJsonArray | first).port }}
{{- $voters := list }}
{{- range $node := until (int (min 3 .Values.nodes)) }}
{{- $voters = append $voters (printf "%d@%s-%d.%s-brokers:%v" $node $name $node $name $port) }}
{{- end }}
{{- join "," $voters }}
{{- end }}
{{- define "klamm.restarter" -}}
app.kubernetes.io/name: {{ include "klamm.name" . }}-restarter
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}
{{- /* What all pods have. OpenShift chooses their user id itself, and refuses others. */ -}}
{{- define "klamm.pod" -}}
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
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- $context = merge $context (dict "runAsUser" 1000 "runAsGroup" 1000 "fsGroup" 1000) }}
{{- end }}
securityContext: {{ include "klamm.withFields" (list $context .Values.podSecurityContext) }}
{{- end }}
{{- define "klamm.containerContext" -}}
{{- $context := dict "allowPrivilegeEscalation" false "capabilities" (dict "drop" (list "ALL")) }}
{{- include "klamm.withFields" (list $context .Values.securityContext) }}
{{- end }}
{{- /* The first object with the fields of the second, as JSON. A field that is null is removed. */ -}}
{{- define "klamm.withFields" -}}
{{- $all := first . }}
{{- range $name, $value := last . }}
{{- $_ := set $all $name $value }}
{{- if kindIs "invalid" $value }}
{{- $_ := unset $all $name }}
{{- end }}
{{- end }}
{{- toJson $all }}
{{- end }}
{{- /* The lines of an object with texts. */ -}}
{{- define "klamm.entries" -}}
{{- range $name, $value := . }}
{{ quote $name }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- /*
The value of a setting in a properties file, from its name and value. Helm reads a number as a float, which is exact up to 2^53.
The largest long, which means "no limit", arrives as 2^63.
*/ -}}
{{- define "klamm.setting" -}}
{{- $value := last . }}
{{- if kindIs "string" $value }}
{{- trimSuffix "\n" $value | replace "\\\n" "" | replace "\n" "\\n" }}
{{- else if or (not (kindIs "float64" $value)) (lt (float64 $value) 9007199254740992.0) }}
{{- toJson $value }}
{{- else if eq $value 9223372036854775808.0 -}}
9223372036854775807
{{- else }}
{{- fail (printf "settings: put the value of %s in quotes, since Helm rounds so large a number" (first .)) }}
{{- end }}
{{- end }}
{{- /* A size such as 1.5Gi in bytes. */ -}}
{{- define "klamm.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "Pi" 1125899906842624 }}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]*$" .)) | int64 }}
{{- end }}
{{- /* The size in the StatefulSet's template for disks, which cannot change once it exists. */ -}}
{{- define "klamm.firstSize" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "klamm.fullname" .) }}
{{- if $running }}
{{- (first $running.spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- else }}
{{- .Values.storage.size }}
{{- end }}
{{- end }}
{{- /* Not empty if the disks have to be larger than that. */ -}}
{{- define "klamm.isEnlarged" -}}
{{- if ne (include "klamm.bytes" (include "klamm.firstSize" .)) (include "klamm.bytes" .Values.storage.size) }}true{{ end }}
{{- end }}
{{- /* The type of the Services for clients outside of Kubernetes. `--reuse-values` brings no defaults of a later chart. */ -}}
{{- define "klamm.external" -}}
{{- dig "external" "type" "" .Values.AsMap }}
{{- end }}
