#!/bin/sh
# Makes the emulated Linux host a Kubernetes node, with three small images. /etc/kubeconfig leads to the control plane.
set -eu
mount --make-rshared /
mount -t cgroup2 none /sys/fs/cgroup
mkdir -p /dev/shm /dev/pts /var/lib/kubelet /var/lib/containerd /var/log /etc/cni/net.d
mount -t tmpfs none /dev/shm
mount -t tmpfs none /var/lib/kubelet
mount -t tmpfs none /var/lib/containerd
touch /etc/resolv.conf /etc/hosts
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
# Pods use the host's network, so no plugin is ever run.
echo '{"cniVersion": "0.4.0", "name": "none", "plugins": [{"type": "loopback"}]}' >/etc/cni/net.d/none.conflist

cat >/etc/containerd.toml <<'END'
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
stream_server_address = "10.0.2.15"
disable_apparmor = true
END
containerd --config /etc/containerd.toml >/var/log/containerd 2>&1 &
until ctr version >/dev/null 2>&1; do sleep 1; done

# image NAME ENTRYPOINT: makes an image of the files in /tmp/root.
image() (
    mkdir /tmp/image && cd /tmp/image
    tar -c -f layer.tar -C /tmp/root .
    digest=$(sha256sum layer.tar | cut -d ' ' -f 1)
    cat >config.json <<END
{"architecture": "amd64", "os": "linux", "config": {"Entrypoint": $2}, "rootfs": {"type": "layers", "diff_ids": ["sha256:$digest"]}}
END
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"localhost/$1:1\"], \"Layers\": [\"layer.tar\"]}]" >manifest.json
    tar -c ./* | ctr -n k8s.io images import -
    rm -r /tmp/image
)
mkdir -p /tmp/root/bin
cp /bin/busybox /tmp/root/bin/
image pause '["/bin/busybox", "sleep", "86400"]'
image shell '["/bin/busybox", "sh", "-ec"]'
# The driver's image borrows the host's programs, which the chart mounts.
rm -r /tmp/root/bin
for folder in usr bin sbin lib lib64; do ln -s "/host/$folder" /tmp/root/; done
image driver '["/usr/bin/gemel-csi"]'

cat >/etc/kubelet.yaml <<'END'
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
enableServer: false
healthzPort: 0
readOnlyPort: 0
cgroupsPerQOS: false
enforceNodeAllocatable: []
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
evictionHard: { memory.available: 1Mi }
imageGCHighThresholdPercent: 100
END
kubelet --config /etc/kubelet.yaml --kubeconfig /etc/kubeconfig --node-ip 10.0.2.15 >/var/log/kubelet 2>&1 &
