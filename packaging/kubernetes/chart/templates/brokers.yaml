{{- $name := include "klamm.fullname" . }}
{{- $nodeLogin := include "klamm.nodeLogin" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "klamm.labels" . | nindent 4 }}
  annotations:
    # By this, an upgrade finds the StatefulSet under any name.
    klamm/chart: {{ .Chart.Name }}
  {{- if ne $nodeLogin "none" }}
    # The restarter generates the password in this Secret.
    klamm/node-secret: {{ $name }}-nodes
  {{- end }}
  {{- if include "klamm.isEnlarged" . }}
    # The restarter enlarges the disks to this.
    klamm/disk-size: {{ .Values.storage.size }}
  {{- end }}
spec:
  serviceName: {{ $name }}-brokers
  replicas: {{ .Values.nodes }}
  # None is ready before more than half of the voters have found each other. The restarter applies changes.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "klamm.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "klamm.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- include "klamm.entries" . | trim | nindent 8 }}
        {{- end }}
      annotations:
        {{- with .Values.podAnnotations }}
        {{- include "klamm.entries" . | trim | nindent 8 }}
        {{- end }}
        # Other settings restart the brokers.
        klamm/settings: {{ toJson .Values.settings | sha256sum | trunc 16 | quote }}
        {{- if ne $nodeLogin "none" }}
        klamm/node-login: {{ $nodeLogin }}
        {{- end }}
        {{- if include "klamm.external" . }}
        klamm/external: {{ omit .Values.external "annotations" "ports" | toJson | sha256sum | trunc 16 | quote }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: 60
      {{- include "klamm.pod" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- if .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        - {{ include "klamm.withFields" (list (dict "labelSelector" (dict "matchLabels" (include "klamm.labels" $ | fromYaml))) .) }}
        {{- end }}
      {{- else if gt (int .Values.nodes) 1 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "klamm.labels" . | nindent 14 }}
      {{- end }}
      containers:
        - name: klamm
          image: {{ .Values.image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command:
            - /usr/bin/klamm
            - /etc/klamm/settings/$(POD_NAME).properties
            {{- if not (include "klamm.external" .) }}
            {{- $host := printf "$(POD_NAME).%s-brokers.$(POD_NAMESPACE).svc" $name }}
            - --override=advertised.listeners={{ include "klamm.advertised" (list . $host) }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The broker compares these files with its variables, and reports the entries that have changed since its start.
            - name: KLAMM_SECRET_DIRECTORIES
              value: /etc/klamm/variables{{ if .Values.bucketSecret }},/etc/klamm/bucket{{ end }}
            {{- if include "klamm.external" . }}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            {{- end }}
            {{- if ne $nodeLogin "none" }}
            - name: NODE_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ $name }}-nodes, key: password}}
            {{- end }}
          # Settings that are secret, as variables: KAFKA_KLAMM_USERS is klamm.users.
          envFrom:
            - secretRef: {name: {{ $name }}, optional: true}
            {{- with .Values.bucketSecret }}
            - secretRef: {name: {{ toString . | quote }}}
            {{- end }}
          ports:
            - {name: kafka, containerPort: 9092}
            {{- range include "klamm.innerListeners" . | fromJsonArray }}
            - {name: {{ lower .name }}, containerPort: {{ .port }}}
            {{- end }}
            {{- if include "klamm.external" . }}
            - {name: external, containerPort: 9094}
            {{- end }}
            {{- range include "klamm.httpPorts" . | fromJsonArray }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
          # Ready once it has caught up, or cannot because its disk is full. It stays ready if it falls behind later.
          readinessProbe:
            httpGet: {path: "/health/in-sync?probe=readiness", port: admin, scheme: {{ include "klamm.probeScheme" . }}}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ include "klamm.probeScheme" . }}}
            initialDelaySeconds: 30
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The restarter's log quotes the end of a failed broker's.
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources }}
          securityContext: {{ include "klamm.containerContext" . }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: settings, mountPath: /etc/klamm/settings}
            - {name: tls, mountPath: /etc/klamm/tls}
            - {name: variables, mountPath: /etc/klamm/variables}
            {{- if .Values.bucketSecret }}
            - {name: bucket, mountPath: /etc/klamm/bucket}
            {{- end }}
      volumes:
        - name: settings
          configMap: {name: {{ $name }}}
        - name: tls
          secret: {secretName: {{ $name }}-tls, optional: true}
        - name: variables
          secret: {secretName: {{ $name }}, optional: true}
        {{- with .Values.bucketSecret }}
        - name: bucket
          secret: {secretName: {{ toString . | quote }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "klamm.firstSize" . }}
