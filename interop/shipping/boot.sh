#!/bin/sh
# usage: boot.sh ROOT [FLAGS OF systemd-nspawn]
# Boots ROOT without a network, until SIGTERM. Run it under `unshare --mount`.
# The machine gets a control group and a /run of its own, so the host need not run systemd.
set -eu

root=$1
shift

mount -t tmpfs tmpfs /run
mkdir /run/groups
mount -t cgroup2 cgroup2 /run/groups
group=/run/groups$(sed -n 's/^0:://p' /proc/self/cgroup)/quorate-clean-root-$$
mkdir "$group"

remove_group() {
    echo 1 >"$group/cgroup.kill"
    until grep -q 'populated 0' "$group/cgroup.events"; do sleep 0.1; done
    find "$group" -depth -type d -delete
}
trap remove_group EXIT
trap exit TERM INT

(
    echo 0 >"$group/cgroup.procs"
    # shellcheck disable=SC2016
    exec unshare --cgroup --pid --fork --mount-proc sh -c 'mount -t tmpfs tmpfs /sys/fs/cgroup && mount -t cgroup2 cgroup2 /sys/fs/cgroup && exec "$@"' sh \
        systemd-nspawn --directory "$root" --boot --private-network --register=no --keep-unit --link-journal=no --console=read-only "$@"
) &
wait $!
