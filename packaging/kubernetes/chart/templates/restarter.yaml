{{- $name := include "klamm.fullname" . }}
{{- if or (gt (int .Values.nodes) 1) (include "klamm.isEnlarged" .) }}
# By itself, the StatefulSet would stop its last broker for a change even while its first is down. This pod gives it the
# strategy OnDelete, and restarts each broker while all others are in sync. The strategy is not part of the StatefulSet's
# manifest, because a server-side apply cannot change that of one that exists.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-restarter
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "klamm.restarter" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "klamm.restarter" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- include "klamm.entries" . | trim | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}-restarter
      {{- include "klamm.pod" . | nindent 6 }}
      {{- with dig "affinity" "nodeAffinity" dict .Values.AsMap }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      containers:
        - name: restarter
          image: {{ .Values.image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command: [/usr/bin/klamm, operator, --only-restart={{ $name }}]
          resources:
            requests: {cpu: 5m, memory: 16Mi}
            limits: {memory: 64Mi}
          securityContext: {{ include "klamm.containerContext" . }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-restarter
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-restarter
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [pods, events]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      {{- range $node := until (int .Values.nodes) }}
      - {{ $name }}-{{ $node }}
      {{- end }}
    verbs: [delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    resourceNames: [{{ $name }}]
    verbs: [get]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets/status]
    resourceNames: [{{ $name }}]
    verbs: [patch]
  {{- if ne (include "klamm.nodeLogin" .) "none" }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $name }}-nodes]
    verbs: [get, patch]
  {{- end }}
  {{- if include "klamm.isEnlarged" . }}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range $node := until (int .Values.nodes) }}
      - data-{{ $name }}-{{ $node }}
      {{- end }}
    verbs: [get, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-restarter
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-restarter
subjects:
  - kind: ServiceAccount
    name: {{ $name }}-restarter
{{- end }}
