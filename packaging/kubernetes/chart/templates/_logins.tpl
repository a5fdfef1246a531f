{{- /* The security protocols that the settings name, as a JSON object by listener. */ -}}
{{- define "klamm.protocols" -}}
{{- $protocols := dict }}
{{- range get (default dict .Values.settings) "listener.security.protocol.map" | default "" | toString | upper | nospace | splitList "," | compact }}
{{- $_ := set $protocols (splitList ":" . | first) (splitList ":" . | last) }}
{{- end }}
{{- toJson $protocols }}
{{- end }}
{{- /* The security protocol of the clients inside of Kubernetes. */ -}}
{{- define "klamm.clientProtocol" -}}
{{- get (include "klamm.protocols" . | fromJson) "CLIENTS" | default "PLAINTEXT" }}
{{- end }}
{{- /*
The stage of the login between the brokers. A listener has one protocol, and a rolling restart has brokers of two stages. So the
login has listeners of its own, NODES and QUORUM, and a running release moves by one stage at a time:

  stage      BROKERS and CONTROLLER   NODES and QUORUM
  none       used                     absent
  offered    used                     open
  used       open                     used
  required   absent                   used

The stage follows from the values alone, since `helm template` sees no cluster. The values of an earlier chart name BROKERS wherever
clients log in, so such a release is refused here, and does not jump to the last stage.
*/ -}}
{{- define "klamm.nodeLogin" -}}
{{- $protocols := include "klamm.protocols" . | fromJson }}
{{- $inner := pick $protocols "BROKERS" "CONTROLLER" | values }}
{{- if eq (int .Values.nodes) 1 -}}
none
{{- else if .Values.nodeLogin }}
{{- .Values.nodeLogin }}
{{- else if eq (include "klamm.clientProtocol" .) "PLAINTEXT" -}}
none
{{- else if not $inner -}}
required
{{- else if and (eq (len $inner) 2) (not (has "PLAINTEXT" $inner)) -}}
none
{{- else }}
{{- fail "nodeLogin: the listener for clients is secured, but the ports between the brokers ask for no login, and give all rights. For a new release, remove BROKERS and CONTROLLER from listener.security.protocol.map. Upgrade a running one with nodeLogin=offered, then with nodeLogin=used, and then with nodeLogin=required, and let all brokers restart each time. To keep these ports open, set nodeLogin=none" }}
{{- end }}
{{- end }}
{{- /* The listeners between the brokers, as a JSON list of {name, port}: first those that the brokers use. */ -}}
{{- define "klamm.brokerListeners" -}}
{{- include "klamm.byStage" (list . (dict "name" "BROKERS" "port" 9091) (dict "name" "NODES" "port" 9095)) }}
{{- end }}
{{- /* The same for the controllers. */ -}}
{{- define "klamm.controllerListeners" -}}
{{- include "klamm.byStage" (list . (dict "name" "CONTROLLER" "port" 9093) (dict "name" "QUORUM" "port" 9096)) }}
{{- end }}
{{- /* Both kinds. */ -}}
{{- define "klamm.innerListeners" -}}
{{- concat (include "klamm.brokerListeners" . | fromJsonArray) (include "klamm.controllerListeners" . | fromJsonArray) | toJson }}
{{- end }}
{{- /* Chooses among a listener without a login and one with it. */ -}}
{{- define "klamm.byStage" -}}
{{- $open := index . 1 }}
{{- $locked := index . 2 }}
{{- $stages := dict "none" (list $open) "offered" (list $open $locked) "used" (list $locked $open) "required" (list $locked) }}
{{- gt (int (first .).Values.nodes) 1 | ternary (get $stages (include "klamm.nodeLogin" (first .))) list | toJson }}
{{- end }}
{{- /* The advertised listeners inside of Kubernetes, from the chart's context and a pod's host name. */ -}}
{{- define "klamm.advertised" -}}
{{- $host := last . -}}
CLIENTS://{{ $host }}:9092
{{- range include "klamm.brokerListeners" (first .) | fromJsonArray }},{{ .name }}://{{ $host }}:{{ .port }}{{ end }}
{{- end }}
