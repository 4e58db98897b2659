#!/usr/bin/env bash
# A Kubernetes node: containerd and the kubelet. Usage: node.sh NUMBER DIRECTORY IMAGE_ARCHIVE [KUBELET_OPTION...]
# It runs as the first process of its own mount, network, process and host name namespaces. It waits for a line on standard input,
# which says that its network link exists. ZK_CGROUPS lists a cgroup for each controller, which becomes the root of the node's.
set -euo pipefail
number=$1 directory=$2 here=$(cd "$(dirname "$0")" && pwd)
cd "$directory"

if [ -n "${ZK_CGROUPS:-}" ]; then
    for group in $ZK_CGROUPS; do
        mkdir -p "$group/node-$number"
        if [ -e "$group/cpuset.cpus" ]; then
            for file in {"$group","$group/node-$number"}/cpuset.{cpus,mems}; do cat "${file%/*}/../${file##*/}" >"$file"; done
        fi
        echo $$ >"$group/node-$number/cgroup.procs"
    done
    controllers=$(for group in $ZK_CGROUPS; do findmnt -no FS-OPTIONS --target "$group"; done | sed 's/^rw,//' | sort -u)
    ZK_CGROUPS='' controllers=$controllers exec unshare --cgroup "$here/node.sh" "$@"
fi
umount --recursive --lazy /sys/fs/cgroup
mount -t tmpfs cgroups /sys/fs/cgroup
for controller in ${controllers:?}; do mount --mkdir -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$controller"; done
mount -t tmpfs run /run
# These are not configurable. The overlay keeps the host's directories unchanged.
for path in /var/lib /var/log; do
    mkdir -p "upper$path" "scratch$path"
    mount -t overlay -o "lowerdir=$path,upperdir=$PWD/upper$path,workdir=$PWD/scratch$path" overlay $path
done
# The kubelet insists on these settings, which would affect the whole machine. It sees copies.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    copy=$(mktemp -p /run)
    echo "${setting#*=}" >"$copy"
    mount --bind "$copy" "/proc/sys/${setting%=*}"
done
mount --make-rshared /
hostname "node-$number"

read -r _
ip link set lo up
ip address add "10.213.0.$number" peer 10.213.0.1 dev eth0
ip link set eth0 up
ip route add default via 10.213.0.1
ip route add unreachable "10.213.$number.0/24"
echo 1 >/proc/sys/net/ipv4/ip_forward

mkdir cni
cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.213.$number.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >containerd.toml <<END
version = 2
root = "$PWD/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "docker.io/library/pause:1"
  restrict_oom_score_adj = true
  disable_hugetlb_controller = true
  disable_apparmor = true
  cni = { bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni" }
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = { BinaryName = "$here/runtime.sh" }
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [10.213.0.1]
clusterDomain: cluster.local
resolvConf: ""
podLogsDir: $PWD/logs
volumePluginDir: $PWD/plugins
protectKernelDefaults: true
makeIPTablesUtilChains: false
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
# The host's disk may be nearly full.
evictionHard: { memory.available: 100Mi }
imageGCHighThresholdPercent: 100
# A container that a scenario has repaired would otherwise wait for up to 5 minutes.
featureGates: { KubeletCrashLoopBackOffMax: true }
crashLoopBackOff: { maxContainerRestartPeriod: 10s }
END
ZK_FAULTS=$PWD/../faults containerd --config containerd.toml --log-level warn &
until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
ctr --namespace k8s.io images import "$3"
kubelet --config kubelet.yaml --root-dir "$PWD/kubelet" --cert-dir "$PWD" --node-ip "10.213.0.$number" --kubeconfig "$KUBECONFIG" "${@:4}" &
# This shell reaps the node's orphans, and ends with the kubelet.
wait $!
