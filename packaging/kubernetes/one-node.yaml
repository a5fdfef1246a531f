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
    klamm.relay.listener.names=CLIENTS
    listener.security.protocol.map=CLIENTS:PLAINTEXT
    listeners=CLIENTS://:9092
    log.dirs=/var/lib/kafka/data
    node.id=0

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
  replicas: 1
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
      containers:
        - name: klamm
          image: klamm:0.6.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/bin/klamm
            - /etc/klamm/settings/$(POD_NAME).properties
            - --override=advertised.listeners=CLIENTS://$(POD_NAME).klamm-brokers.$(POD_NAMESPACE).svc:9092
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
