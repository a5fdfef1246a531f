{{- $name := include "klamm.fullname" . }}
{{- if gt (int .Values.nodes) 1 }}
# Kubernetes evicts one broker at a time, and only while all others are ready. The restarter lists those that are not in sync
# in the status of this budget, so that they count as unavailable too.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "klamm.labels" . | nindent 6 }}
{{- end }}
{{- if ne (include "klamm.nodeLogin" .) "none" }}
---
# The password with which the brokers log in to each other. It is not part of this manifest, so no upgrade replaces it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
{{- end }}
---
# Other pods reach only the ports that are named here. The ports between the brokers give all rights, so only brokers reach them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "klamm.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- $ports := concat (list "kafka" "registry" "connect" "sql" "admin") (dig "networkPolicy" "ports" list .Values.AsMap) }}
        {{- if include "klamm.external" . }}
        {{- $ports = concat $ports (list "external") (default list .Values.external.ports) }}
        {{- end }}
        {{- range uniq $ports }}
        - {port: {{ . }}}
        {{- end }}
    {{- if gt (int .Values.nodes) 1 }}
    # A pod has those of these names that its stage of nodeLogin needs.
    - ports:
        - {port: brokers}
        - {port: controller}
        - {port: nodes}
        - {port: quorum}
      from:
        - podSelector:
            matchLabels:
              {{- include "klamm.labels" . | nindent 14 }}
    {{- end }}
