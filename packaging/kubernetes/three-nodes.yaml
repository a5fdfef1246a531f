---
# Other pods reach only the ports that are named here. The ports between the brokers give all rights, so only brokers reach them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: klamm
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: klamm
      app.kubernetes.io/instance: klamm
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: kafka}
        - {port: registry}
        - {port: connect}
        - {port: sql}
        - {port: admin}
    # A pod has those of these names that its stage of nodeLogin needs.
    - ports:
        - {port: brokers}
        - {port: controller}
        - {port: nodes}
        - {port: quorum}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: klamm
              app.kubernetes.io/instance: klamm

---
# Kubernetes evicts one broker at a time, and only while all others are ready. The restarter lists those that are not in sync
# in the status of this budget, so that they count as unavailable too.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: klamm
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: klamm
      app.kubernetes.io/instance: klamm
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: klamm-restarter
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
---
# What each broker reads, by the name of its pod. Clients inside of Kubernetes are told the pod's name. Those that come by
# `kubectl port-forward` are told localhost, and their broker relays to the others.
apiVersion: v1
kind: ConfigMap
metadata:
  name: klamm
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
data:
  klamm-0.properties: |
    controller.quorum.voters=0@klamm-0.klamm-brokers:9093,1@klamm-1.klamm-brokers:9093,2@klamm-2.klamm-brokers:9093
    default.replication.factor=3
    inter.broker.listener.name=BROKERS
    klamm.relay.listener.names=CLIENTS
    listener.security.protocol.map=CLIENTS:PLAINTEXT,BROKERS:PLAINTEXT,CONTROLLER:PLAINTEXT
    listeners=CLIENTS://:9092,BROKERS://:9091,CONTROLLER://:9093
    log.dirs=/var/lib/kafka/data
    min.insync.replicas=2
    node.id=0
  klamm-1.properties: |
    controller.quorum.voters=0@klamm-0.klamm-brokers:9093,1@klamm-1.klamm-brokers:9093,2@klamm-2.klamm-brokers:9093
    default.replication.factor=3
    inter.broker.listener.name=BROKERS
    klamm.relay.listener.names=CLIENTS
    listener.security.protocol.map=CLIENTS:PLAINTEXT,BROKERS:PLAINTEXT,CONTROLLER:PLAINTEXT
    listeners=CLIENTS://:9092,BROKERS://:9091,CONTROLLER://:9093
    log.dirs=/var/lib/kafka/data
    min.insync.replicas=2
    node.id=1
  klamm-2.properties: |
    controller.quorum.voters=0@klamm-0.klamm-brokers:9093,1@klamm-1.klamm-brokers:9093,2@klamm-2.klamm-brokers:9093
    default.replication.factor=3
    inter.broker.listener.name=BROKERS
    klamm.relay.listener.names=CLIENTS
    listener.security.protocol.map=CLIENTS:PLAINTEXT,BROKERS:PLAINTEXT,CONTROLLER:PLAINTEXT
    listeners=CLIENTS://:9092,BROKERS://:9091,CONTROLLER://:9093
    log.dirs=/var/lib/kafka/data
    min.insync.replicas=2
    node.id=2

---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: klamm-restarter
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [klamm]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [pods, events]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      - klamm-0
      - klamm-1
      - klamm-2
    verbs: [delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    resourceNames: [klamm]
    verbs: [get]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets/status]
    resourceNames: [klamm]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: klamm-restarter
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: klamm-restarter
subjects:
  - kind: ServiceAccount
    name: klamm-restarter

---
# Where clients begin: any broker tells them of all others. Each also serves the HTTP ports.
apiVersion: v1
kind: Service
metadata:
  name: klamm
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
spec:
  selector:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: registry, port: 8081, targetPort: registry}
    - {name: connect, port: 8083, targetPort: connect}
    - {name: sql, port: 8088, targetPort: sql}
    - {name: proxy, port: 8082, targetPort: proxy}
    - {name: catalog, port: 8181, targetPort: catalog}
---
# Gives each broker a name of its own. Brokers find each other by them before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: klamm-brokers
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: brokers, port: 9091, targetPort: brokers}
    - {name: controller, port: 9093, targetPort: controller}

---
# By itself, the StatefulSet would stop its last broker for a change even while its first is down. This pod gives it the
# strategy OnDelete, and restarts each broker while all others are in sync. The strategy is not part of the StatefulSet's
# manifest, because a server-side apply cannot change that of one that exists.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: klamm-restarter
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      app.kubernetes.io/name: klamm-restarter
      app.kubernetes.io/instance: klamm
  template:
    metadata:
      labels:
        app.kubernetes.io/name: klamm-restarter
        app.kubernetes.io/instance: klamm
    spec:
      serviceAccountName: klamm-restarter
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      containers:
        - name: restarter
          image: klamm:0.6.0
          imagePullPolicy: IfNotPresent
          command: [/usr/bin/klamm, operator, --only-restart=klamm]
          resources:
            requests: {cpu: 5m, memory: 16Mi}
            limits: {memory: 64Mi}
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: klamm
  labels:
    app.kubernetes.io/name: klamm
    app.kubernetes.io/instance: klamm
  annotations:
    # By this, an upgrade finds the StatefulSet under any name.
    klamm/chart: klamm
spec:
  serviceName: klamm-brokers
  replicas: 3
  # None is ready before more than half of the voters have found each other. The restarter applies changes.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: klamm
      app.kubernetes.io/instance: klamm
  template:
    metadata:
      labels:
        app.kubernetes.io/name: klamm
        app.kubernetes.io/instance: klamm
      annotations:
        # Other settings restart the brokers.
        klamm/settings: "44136fa355b3678a"
    spec:
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false
      securityContext: {"fsGroup":1000,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":1000,"runAsNonRoot":true,"runAsUser":1000,"seccompProfile":{"type":"RuntimeDefault"}}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: klamm
              app.kubernetes.io/instance: klamm
      containers:
        - name: klamm
          image: klamm:0.6.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/bin/klamm
            - /etc/klamm/settings/$(POD_NAME).properties
            - --override=advertised.listeners=CLIENTS://$(POD_NAME).klamm-brokers.$(POD_NAMESPACE).svc:9092,BROKERS://$(POD_NAME).klamm-brokers.$(POD_NAMESPACE).svc:9091
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # The broker compares these files with its variables, and reports the entries that have changed since its start.
            - name: KLAMM_SECRET_DIRECTORIES
              value: /etc/klamm/variables
          # Settings that are secret, as variables: KAFKA_KLAMM_USERS is klamm.users.
          envFrom:
            - secretRef: {name: klamm, optional: true}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: brokers, containerPort: 9091}
            - {name: controller, containerPort: 9093}
            - {name: registry, containerPort: 8081}
            - {name: connect, containerPort: 8083}
            - {name: sql, containerPort: 8088}
            - {name: proxy, containerPort: 8082}
            - {name: catalog, containerPort: 8181}
            - {name: admin, containerPort: 9644}
          # Ready once it has caught up, or cannot because its disk is full. It stays ready if it falls behind later.
          readinessProbe:
            httpGet: {path: "/health/in-sync?probe=readiness", port: admin, scheme: HTTP}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health/live, port: admin, scheme: HTTP}
            initialDelaySeconds: 30
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The restarter's log quotes the end of a failed broker's.
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"250m","memory":"256Mi"}}
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]}}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: settings, mountPath: /etc/klamm/settings}
            - {name: tls, mountPath: /etc/klamm/tls}
            - {name: variables, mountPath: /etc/klamm/variables}
      volumes:
        - name: settings
          configMap: {name: klamm}
        - name: tls
          secret: {secretName: klamm-tls, optional: true}
        - name: variables
          secret: {secretName: klamm, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
