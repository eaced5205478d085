# Both storage nodes, as HOST or HOST:PORT. Required.
api: []
# The SHA-256 fingerprint of the cluster's CA. Required.
fingerprint: ""
# The protocol for disks: iscsi, the default, or nvme. Change it only while no volume is attached.
protocol: ""
# The addresses to use for disks, with one of each storage node. Default: those in the networks of each Kubernetes node.
portals: []

# The secret with the API tokens, which must have the same scope. Its key `controller` has one with the role
# administrator, and `node` one with the role operator.
tokenSecret: gemel-csi

# The image that was built from the Dockerfile beside this file. Required.
image: ""
imagePullSecrets: []

sidecars:
  # Where the images of Kubernetes SIG Storage come from, as REGISTRY/sig-storage. Required.
  repository: ""
  provisioner: v6.4.1
  attacher: v4.13.1
  resizer: v2.3.1
  snapshotter: v8.7.1
  # v0.19 needs the calls for volume health, which the driver lacks. It reports volume conditions, as in CSI 1.12.
  healthMonitor: v0.18.0

# These need the snapshot controller and its resource definitions: for groups, v8.6 or later. Each creates a class named gemel.
snapshots: false
groupSnapshots: false
# Changing a volume's tier, limits and policy. The sidecars leave it off before Kubernetes 1.34.
volumeAttributesClasses: true
# Events on claims whose volumes are not in sync.
healthMonitor: false

kubeletDirectory: /var/lib/kubelet

controller:
  replicas: 2
  nodeSelector: {}
  tolerations: []
node:
  nodeSelector: {}
  tolerations:
    - operator: Exists

# By name. Parameters: mirrored, tier, iops, bandwidth, policy and csi.storage.k8s.io/fstype.
storageClasses:
  gemel:
    default: false
    reclaimPolicy: Delete
    mountOptions: []
    parameters:
      csi.storage.k8s.io/fstype: ext4
