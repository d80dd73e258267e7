# The number of nodes. Before you lower it, run `duramen node remove` for the highest ids.
replicas: 3
# The number of nodes that create the cluster. Use 1 with fewer than 3 replicas.
seeds: 3

image:
  # Build the image (docs/operate/deploy.md), and push it to your registry.
  repository: localhost/duramen
  # Default: the chart's appVersion.
  tag: ""
  pullSecrets: []

# enforce:    TLS, users and permissions.
# insecure:   every program that reaches a node can read and delete everything.
# permissive: as open as insecure, but also accepts TLS; the step from insecure to enforce.
security: enforce
# The Secret with ca.pem, and with node-ID.pem and node-ID.key for each node. Default: RELEASE-tls.
tlsSecret: ""

# Further keys of docs/reference/configuration.md, such as `auto_create_topics: true`.
# With `amqp_listen: 0.0.0.0:5672`, the service and the network policy also get that port. The same
# holds for sqs_listen, pubsub_listen and azure_listen.
settings: {}
# Further variables and their sources, as in a container. A tier in S3 needs the AWS_* variables.
env: []
envFrom: []
serviceAccount:
  # Creates the account. Its default name is that of the release.
  create: false
  # Without `create`, an existing account. Default: that of the namespace.
  name: ""
  # Annotations of a created account, such as eks.amazonaws.com/role-arn.
  annotations: {}
# A ConfigMap with CAs in PEM files, for S3, an identity provider or push endpoints. They are
# trusted besides the public CAs of the image.
caConfigMap: ""
# Keep it 30 s longer than settings.stop_wait.
terminationGracePeriodSeconds: 60

storage:
  size: 20Gi
  # Default: the default class of Kubernetes.
  className: ""

# A node sizes its buffers and caches to fit limits.memory, which should be at least 615Mi.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Gives each node a load balancer for clients outside Kubernetes.
external:
  # The name of a node's load balancer, such as "duramen-{id}.example.com".
  host: ""
  # Annotations of the load balancers. {id} is replaced here, too.
  annotations: {}
  # Also publishes the enabled listeners for AMQP, SQS, Pub/Sub and Azure.
  otherProtocols: false

# Allows several nodes on one machine, whose loss can then lose records.
shareMachines: false
nodeSelector: {}
tolerations: []
podAnnotations: {}
# Further mounts.
volumes: []
volumeMounts: []
# Lets only the nodes reach the port for replication.
networkPolicy: true
clusterDomain: cluster.local
