{{- $name := include "klamm.fullname" . }}
{{- $nodes := int .Values.nodes }}
{{- if or (lt $nodes 1) (eq $nodes 2) }}
{{- fail "nodes: 1, 3 or more. Of two brokers each would be needed, so that two are worse than one" }}
{{- end }}
{{- $nodeLogin := include "klamm.nodeLogin" . }}
{{- $brokerListeners := include "klamm.brokerListeners" . | fromJsonArray }}
{{- $controllerListeners := include "klamm.controllerListeners" . | fromJsonArray }}
{{- /* The protocols of the chart's listeners that the settings leave out. */}}
{{- $protocols := list }}
{{- $defaults := dict "CLIENTS" "PLAINTEXT" "BROKERS" "PLAINTEXT" "CONTROLLER" "PLAINTEXT" "NODES" "SASL_PLAINTEXT" "QUORUM" "SASL_PLAINTEXT" }}
{{- range concat (list (dict "name" "CLIENTS")) $brokerListeners $controllerListeners }}
{{- if not (hasKey (include "klamm.protocols" $ | fromJson) .name) }}
{{- $protocols = append $protocols (printf "%s:%s" .name (get $defaults .name)) }}
{{- end }}
{{- end }}
# What each broker reads, by the name of its pod. Clients inside of Kubernetes are told the pod's name. Those that come by
# `kubectl port-forward` are told localhost, and their broker relays to the others.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
data:
  {{- range $node := until $nodes }}
  {{- $own := dict
    "node.id" $node
    "listeners" "CLIENTS://:9092"
    "klamm.relay.listener.names" "CLIENTS"
    "log.dirs" "/var/lib/kafka/data" }}
  {{- if gt $nodes 1 }}
  {{- $_ := set $own "controller.quorum.voters" (include "klamm.voters" $) }}
  {{- $_ := set $own "inter.broker.listener.name" (first $brokerListeners).name }}
  {{- $_ := set $own "default.replication.factor" 3 }}
  {{- $_ := set $own "min.insync.replicas" 2 }}
  {{- range concat $brokerListeners (lt $node 3 | ternary $controllerListeners list) }}
  {{- $_ := set $own "listeners" (printf "%s,%s://:%v" (get $own "listeners") .name .port) }}
  {{- end }}
  {{- if ge $node 3 }}
  {{- $_ := set $own "process.roles" "broker" }}
  {{- end }}
  {{- end }}
  {{- if ne $nodeLogin "none" }}
  {{- $names := list }}
  {{- range $controllerListeners }}
  {{- $names = append $names .name }}
  {{- end }}
  {{- $_ := set $own "controller.listener.names" (join "," $names) }}
  {{- $_ := set $own "sasl.mechanism.inter.broker.protocol" "PLAIN" }}
  {{- $_ := set $own "sasl.mechanism.controller.protocol" "PLAIN" }}
  {{- range list "nodes" "quorum" }}
  {{- $_ := set $own (printf "listener.name.%s.sasl.enabled.mechanisms" .) "PLAIN" }}
  {{- $_ := set $own (printf "listener.name.%s.plain.sasl.jaas.config" .) `org.apache.kafka.common.security.plain.PlainLoginModule required username="klamm-node" password="${pod:NODE_PASSWORD}" user_klamm-node="${pod:NODE_PASSWORD}";` }}
  {{- end }}
  {{- end }}
  {{- /* In this stage, BROKERS counts as a listener for clients, and would open the HTTP ports unless they have a user. */}}
  {{- if and (eq $nodeLogin "used") (ne (include "klamm.clientProtocol" $) "PLAINTEXT") }}
  {{- $_ := set $own "klamm.http.users" "klamm-node:${pod:NODE_PASSWORD}" }}
  {{- end }}
  {{- /* Written out, since a broker would also look at the spare listeners of nodeLogin. */}}
  {{- if eq (include "klamm.httpScheme" $) "https" }}
  {{- range $part, $port := dict "registry" 8081 "proxy" 8082 "connect" 8083 "sql" 8088 "table" 8181 }}
  {{- $_ := set $own (printf "klamm.%s.listeners" $part) (printf "https://:%v" $port) }}
  {{- end }}
  {{- end }}
  {{- $all := $own }}
  {{- range $setting, $value := $.Values.settings }}
  {{- if not (kindIs "invalid" $value) }}
  {{- $_ := set $all $setting $value }}
  {{- end }}
  {{- end }}
  {{- $_ := set $all "listener.security.protocol.map" (prepend $protocols (get $all "listener.security.protocol.map") | compact | join ",") }}
  {{- if ne $nodeLogin "none" }}
  {{- $_ := set $all "super.users" (list (get $all "super.users") "User:klamm-node" | compact | join ";") }}
  {{- end }}
  {{- if or (ne $nodeLogin "none") (include "klamm.external" $) }}
  {{- $_ := set $all "config.providers" (list (get $all "config.providers") "pod" | compact | join ",") }}
  {{- $_ := set $all "config.providers.pod.class" "org.apache.kafka.common.config.provider.EnvVarConfigProvider" }}
  {{- end }}
  {{- if include "klamm.external" $ }}
  {{- $external := $.Values.external }}
  {{- $pod := printf "%s-%d.%s-brokers.%s.svc" $name $node $name $.Release.Namespace }}
  {{- $host := $external.host | replace "{node}" (toString $node) | default "${pod:HOST_IP}" }}
  {{- $port := eq $external.type "NodePort" | ternary (add $external.nodePort 1 $node) 9094 }}
  {{- $more := dict "listeners" "EXTERNAL://:9094" "listener.security.protocol.map" (printf "EXTERNAL:%s" $external.protocol) }}
  {{- range $setting, $value := $more }}
  {{- $_ := set $all $setting (list (get $all $setting) $value | compact | join ",") }}
  {{- end }}
  {{- $_ := set $all "advertised.listeners" (printf "%s,EXTERNAL://%s:%v" (include "klamm.advertised" (list $ $pod)) $host $port) }}
  {{- end }}
  {{ $name }}-{{ $node }}.properties: |
    {{- range $setting, $value := $all }}
    {{ $setting }}={{ include "klamm.setting" (list $setting $value) }}
    {{- end }}
  {{- end }}
