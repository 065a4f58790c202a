#!/bin/bash
# Boots and enters the hosts that hosts.py has prepared in DIR.
#
#   hosts.sh DIR up HOST             admin, which holds the network, or db1 to db3. After `down` it is a reboot
#   hosts.sh DIR on HOST COMMAND...  runs a command there, as root in /root
#   hosts.sh DIR down [HOST...]      cuts the power of these, or of all
#   hosts.sh DIR guard               at the end of its input, cuts all power and deletes DIR
#
# A host is a set of mount, network, PID, IPC, UTS and cgroup namespaces, with a root file system of its own.
# Its cgroups lie below the caller's, so the caller's limits hold. The hosts share a bridge that leads nowhere.
# /sys and all of /proc/sys but `net` are read-only, so a kubelet cannot change the machine's kernel settings.
set -euo pipefail
self=$(realpath "$0")
dir=$(realpath "${1:?usage: hosts.sh DIR up|on|down|guard}")
path=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
patience_seconds=300

# The host's first process, if it runs. A number may have been reused, so its namespace must match.
pid() {
  local first
  first=$(cat "$dir/$1/pid" 2> /dev/null) && [[ "$(readlink "/proc/$first/ns/pid")" == "$(cat "$dir/$1/namespace")" ]] && echo "$first"
}

await() {
  local end=$((SECONDS + patience_seconds))
  until "$@" &> /dev/null; do
    ((SECONDS < end)) || { echo "timed out: $*" >&2 && return 1; }
    sleep 0.2
  done
}

on() {
  local first
  first=$(pid "$1") || { echo "$1 is down" >&2 && return 1; }
  shift
  nsenter --target "$first" --mount --net --pid --ipc --uts --root --wdns=/root env -i PATH=$path HOME=/root "$@"
}

# Each line: a hierarchy's mount point and controllers, and the caller's cgroup in it.
hierarchies() {
  local controllers own
  while IFS=: read -r _ controllers own; do
    [[ -z $controllers ]] || echo "/sys/fs/cgroup/${controllers#name=} $controllers ${own%/}"
  done < /proc/self/cgroup
}

# The first step of a boot, still in the machine's namespaces.
enter() {
  local host=$1 mount controllers own group file
  : > "$dir/$host/cgroups"
  while read -r mount controllers own; do
    group=$mount$own/${dir##*/}-$host
    echo "$group" >> "$dir/$host/cgroups"
    mkdir -p "$group"
    case $controllers in
      cpuset) for file in cpus mems; do cat "$mount$own/cpuset.$file" > "$group/cpuset.$file"; done ;;
      # The weight of two processes, since a whole control plane shares it.
      cpu | cpu,*) echo 2048 > "$group/cpu.shares" ;;
    esac
    echo $$ > "$group/cgroup.procs"
  done <<< "$(hierarchies)"
  exec unshare --mount --net --pid --ipc --uts --cgroup --fork --kill-child "$self" "$dir" inside "$host"
}

mount_devices() {
  local device
  mount -t tmpfs -o mode=755 tmpfs dev
  mkdir dev/{pts,shm}
  for device in null:3 zero:5 full:7 random:8 urandom:9 kmsg:3; do mknod -m 666 "dev/${device%:*}" c 1 "${device#*:}"; done
  mknod -m 666 dev/tty c 5 0
  mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  ln -s /proc/self/fd dev/fd
  for device in stdin:0 stdout:1 stderr:2; do ln -s "fd/${device#*:}" "dev/${device%:*}"; done
}

mount_kernel() {
  local setting file mount controllers
  mount -t proc proc proc
  mount --bind proc/sys/net proc/sys/net
  mount --rbind proc/sys proc/sys
  mount -o remount,bind,ro proc/sys
  # The kubelet insists on these values, and is shown them.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p run)
    echo "${setting#*=}" > "$file"
    mount --bind "$file" "proc/sys/${setting%=*}"
  done
  mount -t sysfs -o ro sysfs sys
  mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
  while read -r mount controllers _; do
    mkdir ".$mount"
    mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup ".$mount"
  done <<< "$(hierarchies)"
}

# The second step, as process 1 of the new namespaces.
inside() {
  local host=$1 first
  cd "$dir/$host"
  # /proc is still the machine's.
  read -r first _ < /proc/self/stat
  readlink /proc/self/ns/pid > namespace
  echo "$first" > pid
  mount -t overlay overlay -o "lowerdir=$dir/layer:$dir/cache/root,upperdir=$PWD/upper,workdir=$PWD/work" root
  cd root
  # containerd's overlays cannot lie on an overlay.
  mount --bind ../lib var/lib
  mount --bind "$dir/shared" mnt
  mount --bind -o ro "$dir/cache/conda/bin" opt/kubernetes
  mount -t tmpfs -o mode=755 tmpfs run
  mount_devices
  mount_kernel
  hostname "$host"
  echo "$host" > etc/hostname
  echo "$host" | md5sum | cut -c -32 > etc/machine-id
  ip link set lo up
  echo 1 > proc/sys/net/ipv4/ip_forward
  pivot_root . old
  cd /
  export PATH=$path
  hash -r
  umount --lazy /old
  mount --make-rshared /
  exec env -i PATH=$path tini boot
}

has_booted() {
  local first
  first=$(pid "$1") && [[ -e /proc/$first/root/run/booted ]]
}

connect() {
  local host=$1 number=${1#db}
  # The kernel removes the link of an earlier boot only some time after its end.
  on admin ip link delete "$host" 2> /dev/null || true
  nsenter --target "$(pid admin)" --net ip link add "$host" type veth peer name eth0 address "02:00:00:00:00:0$number" netns "$(pid "$host")"
  on admin ip link set "$host" master eth0 up
  on "$host" sh -ec "ip link set eth0 up; ip address add 10.0.0.$number/24 dev eth0; ip route add default via 10.0.0.254
    cat > /etc/cni/net.d/10-pods.conflist" << END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24", "dataDir": "/run/cni-ipam"}}]}
END
  on admin ip route replace "10.244.$number.0/24" via "10.0.0.$number"
}

up() {
  local host=$1
  ! pid "$host" > /dev/null || return 0
  mkdir -p "$dir/$host"/{upper,work,root}
  [[ -d $dir/$host/lib ]] || cp --archive "$dir/cache/root/var/lib" "$dir/$host/lib"
  setsid "$self" "$dir" enter "$host" < /dev/null &> "$dir/$host/boot.log" &
  await has_booted "$host" || { cat "$dir/$host/boot.log" && return 1; }
  if [[ $host == admin ]]; then
    on admin sh -ec 'ip link add eth0 type bridge; ip link set eth0 address 02:00:00:00:00:fe up; ip address add 10.0.0.254/24 dev eth0'
  else
    connect "$host"
    await on "$host" ctr version
  fi
}

# A cgroup can be removed once its last process has gone. One that is still booting is in it too.
remove_cgroup() {
  [[ -d $1 ]] || return 0
  xargs --no-run-if-empty kill -KILL < "$1/cgroup.procs" || true
  find "$1" -depth -type d -delete
}

down() {
  local host first group status=0
  (($#)) || set -- db1 db2 db3 admin
  for host; do
    if first=$(pid "$host"); then kill -KILL "$first"; fi
    # Until it is reaped, the process would pass for a running host.
    rm -f "$dir/$host/pid"
  done
  for host; do
    [[ -e $dir/$host/cgroups ]] || continue
    while read -r group; do await remove_cgroup "$group" || status=1; done < "$dir/$host/cgroups"
  done
  return $status
}

guard() {
  cat > /dev/null
  down
  rm -rf --one-file-system "$dir"
}

case ${2:-} in
  up | on | down | guard | enter | inside) "${@:2}" ;;
  *) sed -n '2,/^set /s/^# \?//p' "$self" >&2 && exit 2 ;;
esac
