image:
  repository: millrace
  # Defaults to the chart version.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Brokers can be added later. Run `millctl cluster decommission` before removing any.
brokers: 3
# The number of brokers that bootstrap the cluster. Do not change it afterwards.
founders: 3

# The Secret with the output of `millctl certs`. Kafka clients that use TLS verify the host names,
# here for a release named millrace in the namespace default:
#   millctl certs --nodes 0,1,2 --host millrace.default.svc --host 'millrace-{id}.millrace-brokers.default.svc'
#   kubectl create secret generic millrace-certificates --from-file=certs/ca.pem --from-file=certs/cluster-id $(for n in 0 1 2
#     do echo --from-file=broker-$n-cert.pem=certs/broker-$n/cert.pem --from-file=broker-$n-key.pem=certs/broker-$n/key.pem; done)
# Each broker sees only its own private key. It picks up a renewed certificate while it runs, and a
# new key when its pod is recreated.
certificates: millrace-certificates

# The rack of each broker. Defaults to the zone of its node, which pods can read from Kubernetes
# 1.35 on.
racks: []

# Settings of all brokers, as in millrace.toml.
settings:
  cores: 2
  default.replication.factor: 3
  min.insync.replicas: 2

storage:
  # The number of volumes per broker, each with one data directory of this size and class.
  volumes: 1
  size: 100Gi
  # Defaults to the cluster's default storage class.
  className: ""

# The object store for tiered storage.
bucket:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://ACCOUNT/CONTAINER/PREFIX.
  url: ""
  endpoint: ""
  region: ""
  # A Secret with the credentials file under the key `credentials`.
  secret: ""
  # Instead of a Secret: web-identity, container, instance, environment or anonymous.
  credentials: ""

# An existing service account for the pods, for example one with access to the bucket.
serviceAccountName: ""

resources:
  requests:
    cpu: "1"
    memory: 1Gi
  limits:
    memory: 2Gi

# The listener for clients inside Kubernetes, named INTERNAL, on port 9092.
internal:
  # PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. By default the broker has a single port that accepts
  # all four and follows the `security` setting.
  protocol: ""
  # A Secret of type kubernetes.io/tls to present to clients instead of the broker's certificate.
  tlsSecret: ""

# The listener for clients outside Kubernetes, named EXTERNAL.
external:
  # The host:port of each broker. Each broker gets a Service of the type below.
  addresses: []
  # Set it together with internal.protocol. Without both, the single port advertises these addresses
  # to all clients, so clients inside must also reach them.
  protocol: ""
  tlsSecret: ""
  type: LoadBalancer
  annotations: {}

# The runtime's default profile blocks io_uring, which increases the CPU usage of brokers. `millrace
# check --seccomp` prints a profile that allows it. Install that profile in the kubelet's seccomp
# directory on each node, and set:
#   {type: Localhost, localhostProfile: millrace.json}
seccompProfile:
  type: RuntimeDefault

# Creates a PodMonitor and a PrometheusRule with the alerts. Requires the Prometheus Operator.
monitoring: false
scraping:
  # A Secret with the `username` and `password` of a user who may describe the cluster. Required
  # once clients must authenticate.
  credentials: ""
  # The PodMonitor's tlsConfig for HTTPS. By default, Prometheus trusts the cluster CA and expects the
  # name of the bootstrap Service.
  tlsConfig: {}

# Serves the console, the API, metrics and probes over TLS.
https:
  enabled: false
  # A Secret of type kubernetes.io/tls. Defaults to the broker's certificate.
  tlsSecret: ""

# A ConfigMap with the CAs to trust for token issuers and collectors, instead of the image's bundle.
caBundle:
  configMap: ""
  key: ca.crt

# Added to the broker's container and pod, in Kubernetes' own form.
env: []
envFrom: []
volumes: []
volumeMounts: []

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
