{{- /* Refuses changes that Kubernetes would accept and the brokers would not survive. `helm template` sees no cluster. */ -}}
{{- $name := include "klamm.fullname" . }}
{{- $nodes := int .Values.nodes }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and (gt (len $name) 52) (ne $name .Release.Name) }}
{{- fail (printf "nameOverride, fullnameOverride: %s is longer than 52 characters, so Kubernetes could not make its pods" $name) }}
{{- end }}
{{- if $running }}
{{- $label := get $running.spec.selector.matchLabels "app.kubernetes.io/name" }}
{{- if and (ne $label (include "klamm.name" .)) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $running) .Release.Name) }}
{{- fail (printf "nameOverride: the pods of %s have the label app.kubernetes.io/name=%s, which cannot change. Set nameOverride=%s and fullnameOverride=%s" $name $label $label $name) }}
{{- end }}
{{- else if .Release.IsUpgrade }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- /* Charts up to 0.4.0 left no annotation, and had no other name than the release's. */}}
{{- $isUnmarked := and (eq .metadata.name $.Release.Name) (eq (dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" .) "klamm") }}
{{- $chart := dig "metadata" "annotations" "klamm/chart" ($isUnmarked | ternary $.Chart.Name "") . }}
{{- if and (eq $chart $.Chart.Name) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name) }}
{{- fail (printf "nameOverride, fullnameOverride: the brokers of this release are named %s. As %s, they would start with empty disks. Keep the values with which they were installed" .metadata.name $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- $before := 0 }}
{{- /* The disks tell what the cluster was, also after `helm uninstall` or `kubectl scale --replicas=0`. */}}
{{- range $node := until 2 }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name $node) }}
{{- $before = eq $node 0 | ternary 1 3 }}
{{- end }}
{{- end }}
{{- if and $running $running.spec.replicas }}
{{- $before = int $running.spec.replicas }}
{{- end }}
{{- if and (eq $before 1) (gt $nodes 1) }}
{{- fail (printf "nodes=%d: this release began with a single broker, which cannot join others. Keep nodes=1, or install a second release and copy the topics with `klamm mirror`" $nodes) }}
{{- end }}
{{- if and (gt $before 1) (eq $nodes 1) }}
{{- fail "nodes=1: the first three brokers of this release keep its metadata, and have to stay" }}
{{- end }}
{{- range $node := untilStep (int (max 3 $nodes)) $before 1 }}
{{- if not (has (toString $node) (toStrings (default list $.Values.drained))) }}
{{- fail (printf "nodes=%d removes broker %d, with the records that only it has. Keep nodes=%d, or run `klamm cluster drain %d --execute` and then list the broker in `drained`" $nodes $node $before $node) }}
{{- end }}
{{- end }}
{{- if and $running $running.spec.replicas }}
{{- $stages := list "none" "offered" "used" "required" }}
{{- $numbers := dict "none" 0 "offered" 1 "used" 2 "required" 3 }}
{{- $present := dig "metadata" "annotations" "klamm/node-login" "none" $running.spec.template }}
{{- $steps := sub (get $numbers (include "klamm.nodeLogin" .)) (get $numbers $present) }}
{{- if or (gt $steps 1) (lt $steps -1) }}
{{- $next := index $stages (add (get $numbers $present) (gt $steps 0 | ternary 1 -1)) }}
{{- fail (printf "nodeLogin: the brokers run with %s, and would not reach those that restart with %s. Upgrade with nodeLogin=%s first, or keep nodeLogin=%s" $present (include "klamm.nodeLogin" .) $next $present) }}
{{- end }}
{{- $isObserved := eq (dig "status" "observedGeneration" 0 $running | int) (int $running.metadata.generation) }}
{{- $isUpdated := eq (dig "status" "updatedReplicas" 0 $running | int) (int $running.spec.replicas) }}
{{- if and (eq $steps 1) (ne $present "none") (not (and $isObserved $isUpdated)) }}
{{- fail (printf "nodeLogin: not all brokers have restarted with %s yet. Wait for them: `kubectl logs -f deployment/%s-restarter`" $present $name) }}
{{- end }}
{{- end }}
{{- if $running }}
{{- $class := dig "storageClassName" "" (first $running.spec.volumeClaimTemplates).spec }}
{{- if ne $class (default "" .Values.storage.class) }}
{{- fail (printf "storage.class: the disks have the class %q, which cannot change" $class) }}
{{- end }}
{{- $size := dig "metadata" "annotations" "klamm/disk-size" (include "klamm.firstSize" .) $running }}
{{- if lt (int64 (include "klamm.bytes" .Values.storage.size)) (int64 (include "klamm.bytes" $size)) }}
{{- fail (printf "storage.size: the disks have %s, and cannot shrink" $size) }}
{{- end }}
{{- end }}
{{- if and (eq (include "klamm.external" .) "LoadBalancer") (not (contains "{node}" .Values.external.host)) (or (gt $nodes 1) (not .Values.external.host)) }}
{{- fail "external.host: each broker has a load balancer of its own, and needs a name for it, as in kafka-{node}.example.com" }}
{{- end }}
{{- if and (dig "external" "ports" list .Values.AsMap) (not (include "klamm.external" .)) }}
{{- fail "external.ports: there is no Service for outside clients without external.type" }}
{{- end }}
{{- /* An HTTP port admits a client without a login wherever a Kafka listener does, and that for clients inside has the same address. */}}
{{- if and (dig "external" "ports" list .Values.AsMap) (ne .Values.external.protocol "PLAINTEXT") }}
{{- $settings := default dict .Values.settings }}
{{- $clients := include "klamm.clientProtocol" . }}
{{- $hasLogin := or (hasPrefix "SASL_" $clients) (get $settings "klamm.http.users") (eq (get $settings "klamm.http.acls" | toString | lower) "true") }}
{{- if not $hasLogin }}
{{- fail (printf "external.ports: outside clients would need no login there, although external.protocol is %s. Under settings, give CLIENTS a protocol with SASL in listener.security.protocol.map, or set klamm.http.acls or klamm.http.users. To open the cluster to everybody, set external.protocol=PLAINTEXT" .Values.external.protocol) }}
{{- end }}
{{- range include "klamm.httpPorts" . | fromJsonArray }}
{{- $setting := printf "klamm.%s.listeners" (eq .name "catalog" | ternary "table" .name) }}
{{- if and (has .name $.Values.external.ports) (hasSuffix "SSL" $.Values.external.protocol) (ne .scheme "HTTPS") }}
{{- fail (printf "external.ports: outside clients would send their passwords to the %s without TLS. Under settings, set %s=https://:%s and klamm.http.keystore.location" .name $setting .port) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $key, $_ := .Values.podLabels }}
{{- if hasKey (include "klamm.labels" $ | fromYaml) $key }}
{{- fail (printf "podLabels: the chart selects its pods by %s" $key) }}
{{- end }}
{{- end }}
{{- range $key, $_ := .Values.podAnnotations }}
{{- if hasPrefix "klamm/" $key }}
{{- fail (printf "podAnnotations: names that begin with klamm/ are the chart's own: %s" $key) }}
{{- end }}
{{- end }}
