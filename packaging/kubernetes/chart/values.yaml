# The objects have the name of the release, as those of a parent chart often have. With nameOverride they are RELEASE-NAME, and
# fullnameOverride is the whole name. The disks have that name too, so neither can change later.
nameOverride: ""
fullnameOverride: ""

# Brokers. Three survive the loss of any one of them. The number of a cluster that runs can grow from three on; one that began
# with a single broker stays alone.
nodes: 3

# Fewer nodes are refused until the ids of those that go stand here. Drain them first: `klamm cluster drain ID --execute`.
drained: []

# Whether the brokers log in to each other, with a password that is generated in the Secret NAME-nodes. Empty means `required` if the
# listener CLIENTS has TLS or a login, and `none` if it is open anyway. A running release goes from `none` over `offered` and `used`
# to `required`, with a rolling restart for each.
nodeLogin: ""

image: klamm:0.6.0
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The disk of each broker. An empty class is the default of the Kubernetes cluster. The size can grow if the class allows
# volume expansion.
storage:
  size: 10Gi
  class: ""

# A further listener, for clients outside of Kubernetes, with a Service for the bootstrap and one for each broker.
external:
  # NodePort or LoadBalancer; empty for no such listener.
  type: ""
  # Its security protocol. With PLAINTEXT, everybody who reaches it can read, write and delete every topic.
  protocol: SASL_SSL
  # The name that each broker advertises, with {node} for its id, as in kafka-{node}.example.com. A LoadBalancer needs it.
  # Without it, a NodePort advertises the address of the broker's machine.
  host: ""
  # For NodePort: the port for the bootstrap. The brokers get the ports after it.
  nodePort: 30090
  # Annotations of the Services, with {node} for a broker's id or for "bootstrap".
  annotations: {}
  # Further ports of the bootstrap Service: proxy (the REST proxy) and catalog (the Iceberg catalog). The chart refuses
  # them unless the settings give them the login and the TLS that `protocol` has. With NodePort, they get the two ports before nodePort.
  ports: []

networkPolicy:
  # Which of proxy and catalog the NetworkPolicy admits. Those of external.ports are admitted too.
  ports: []

resources:
  requests:
    cpu: 250m
    memory: 256Mi
  limits:
    memory: 1Gi

# Settings of the broker, by their names in docs/reference/configuration.md; they win over those that this chart makes.
settings: {}

# The name of a Secret with the bucket for tiered topics and backups, as variables such as KAFKA_KLAMM_STORAGE_URL. No broker
# starts while it is missing. Another name restarts the brokers; other entries do not.
bucketSecret: ""

# These apply to the brokers and to the pod that restarts them.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# Each field replaces that of the defaults, which meet Kubernetes' standard "restricted". null removes a field.
podSecurityContext: {}
securityContext: {}
# The restarter gets only nodeAffinity.
affinity: {}

# For the brokers, in place of the default, which prefers different machines. Without a labelSelector, a constraint selects them.
topologySpreadConstraints: []
