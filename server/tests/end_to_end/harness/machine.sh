#!/usr/bin/env bash
# The first process of the machine in machine.py. It runs in new mount, PID, cgroup, IPC and UTS namespaces, and makes the host read-only.
#
# Usage: machine.sh DIRECTORY
set -euo pipefail
directory=$1

# The inherited mounts show the host's control groups. New mounts show only those of this cgroup namespace.
hierarchies=$(findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET,FSTYPE,FS-OPTIONS)
umount --recursive /sys/fs/cgroup
mount --types tmpfs tmpfs /sys/fs/cgroup
while read -r target type options; do
  mount --mkdir --types "$type" --options "$options" "$type" "$target"
done <<<"$hierarchies"
if [[ -f /sys/fs/cgroup/cgroup.controllers ]]; then
  # With cgroup v2, a group that has processes cannot pass controllers on.
  mkdir /sys/fs/cgroup/daemons
  echo $$ >/sys/fs/cgroup/daemons/cgroup.procs
fi

mount --bind "$directory" "$directory"
mount --types tmpfs tmpfs /run
for path in /var/lib /var/log; do
  mkdir --parents "$directory$path"
  mount --bind "$directory$path" "$path"
done

# Only the network settings belong to a namespace. The kubelet insists on writing some others, and gets private files instead.
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
  cat "/proc/sys/$setting" >"/run/${setting##*/}"
  mount --bind "/run/${setting##*/}" "/proc/sys/$setting"
done
for path in /proc/sys /sys /; do mount --options remount,bind,ro "$path"; done
# unshare has detached these mounts from the host's, so they propagate only to the containers.
mount --make-rshared /

export TMPDIR=/run XDG_RUNTIME_DIR=/run
containerd --config "$directory/containerd.toml" &>"$directory/containerd.log" &
ctr --connect-timeout 60s --namespace k8s.io images import "$directory/images.tar"
kube-proxy --kubeconfig "$directory/kubeconfig" --hostname-override machine --conntrack-max-per-core 0 &>"$directory/kube-proxy.log" &
kubelet --kubeconfig "$directory/kubeconfig" --hostname-override machine --config "$directory/kubelet.json" --node-ip "$NODE_IP" &
# The end of this process ends all others in the PID namespace. `cat` exits if the test dies.
cat <&0 &
wait -n
