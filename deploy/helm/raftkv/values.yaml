# docs/operations/containers.md explains how to install, scale, upgrade and restore a cluster.

# The number of members: 1, 3, 5 or 7. Change it only with `helm upgrade`, which changes the members too.
# A single replica has no other member to repair it, and starts empty if its volume is deleted.
replicas: 3

# `make image` builds the image. Push it to a registry that your cluster can reach.
image:
  repository: localhost/raftkv
  tag: latest
  pullPolicy: IfNotPresent
  # For example: [{ name: registry }]
  pullSecrets: []

# The nodes size their caches by the memory limit, which must be at least 256Mi. It is also
# their memory request, unless you set one.
resources:
  requests: { cpu: 250m }
  limits: { memory: 1Gi }

# The resources of the Jobs that run during an installation or an upgrade. If this is empty, they
# request 50m of CPU and 64Mi of memory, and have a limit of 256Mi.
hookResources: {}

# The user ID and the group ID of all pods. The group owns the volumes.
runAs:
  user: 65532
  group: 65532
  # Leaves both IDs to the platform, as OpenShift requires.
  omit: false

# An existing ServiceAccount for the nodes. They never use its token.
serviceAccountName: ""

# Further volumes of the nodes, and their mounts, as in a pod.
extraVolumes: []
extraVolumeMounts: []

# Kubernetes does not let an upgrade change these two values.
persistence:
  size: 8Gi
  storageClass: ""

# Settings of raftkv as environment variables. Changing one restarts the pods. After the installation,
# change the quota, the retention, the limits, the sizes and the timeouts with `raftkv-cli settings set`,
# which needs no restart and overrides these variables. Never change a variable for a size, a timeout or
# lease reads in an upgrade, because the first restarted pod could not connect to the others.
settings:
  RAFTKV_CLUSTER_COMPACT_AGE: 24h

certificates:
  # job: a Job creates a CA and the Secrets once.
  # cert-manager: cert-manager creates them.
  # existing: you create the Secrets NAME-issuer and NAME-client.
  source: job
  # The cluster's name in the certificates of cert-manager. The default is derived from the release.
  # A restored cluster's name must differ from the name in the backup.
  clusterName: ""
  # Further names for the HTTPS certificates, such as that of a load balancer.
  extraNames: []

service:
  type: ClusterIP
  port: 7420
  # Set this to false if the load balancer cannot mix TCP and UDP. All clients then use TCP.
  udp: true
  annotations: {}

clusterDomain: cluster.local

# required: no two members share a machine. preferred: they share one only if there is no other place.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}

networkPolicy:
  enabled: true
  # The peers that may use the client port, including Prometheus. The default is this namespace.
  # Clients that come through a load balancer or a node port need an ipBlock.
  clients:
    - podSelector: {}

backup:
  enabled: false
  # The schedule of the CronJob.
  schedule: "17 * * * *"
  # Replaces the CronJob with a Deployment that stores all changes every few seconds.
  follow: false
  # With `follow`: the time between two full backups. The default is 24h.
  fullEvery: ""
  # The number of full backups to keep. The default is 48, or 7 with `follow`.
  # keep: 48
  # The destination is either an existing PersistentVolumeClaim or s3://BUCKET/PREFIX.
  claimName: ""
  s3: ""
  # A Secret with further environment variables, such as AWS_ACCESS_KEY_ID or RAFTKV_BACKUP_RECIPIENTS.
  environmentSecret: ""
  # An existing ServiceAccount, such as one that has a role for the bucket.
  serviceAccountName: ""
  # Uses the role of the ServiceAccount or of the machine for S3, instead of access keys.
  instanceRole: false
  # If this is empty, the pod requests 50m of CPU and 64Mi of memory, and has a limit of 256Mi.
  resources: {}
  extraVolumes: []
  extraVolumeMounts: []

# Starts a new release with one replica from the backup `file` in a PersistentVolumeClaim. For a directory,
# such as ".", it restores the newest backup in that directory, with all its changes.
restore:
  claimName: ""
  file: ""
  # For an encrypted backup: a Secret whose key `identity` contains the secret key.
  identitySecret: ""
  # Discards the history, so that every watcher reads its keys again.
  markCompacted: false
  # For a snapshot of etcd with access control: see `raftkv restore --allow-unknown`.
  allowUnknown: false

monitoring:
  # These two objects need the Prometheus Operator.
  serviceMonitor: false
  alertRules: false
  # A Secret whose key `token` holds a token from `raftkv-cli token create NAME --metrics`. Without it, the
  # ServiceMonitor uses the administrator's certificate, which can also write keys.
  tokenSecret: ""
  # A ConfigMap with the label that Grafana's sidecar looks for.
  grafanaDashboard: false
  # The labels by which Prometheus selects the ServiceMonitor and the rules.
  labels: {}
