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

# The Secret with the output of `millctl certs`:
#   millctl certs --nodes 0,1,2
#   kubectl create secret generic millrace-certificates --from-file=certs/ca.pem --from-file=certs/cluster-id $(for n in 0 1 2
#     do echo --from-file=broker-$n-cert.pem=certs/broker-$n/cert.pem --from-file=broker-$n-key.pem=certs/broker-$n/key.pem; done)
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
  size: 100Gi
  # Defaults to the cluster's default storage class.
  className: ""

resources:
  requests:
    cpu: "1"
    memory: 1Gi
  limits:
    memory: 2Gi

# The host:port of each broker for clients outside Kubernetes. Each broker gets a Service of this
# type. These addresses are advertised to all clients, so internal clients must also reach them.
external:
  addresses: []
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

podAnnotations: {}
nodeSelector: {}
tolerations: []
