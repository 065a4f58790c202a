#!/bin/sh
# Asks and restarts this host's member, for install.sh.
set -eu
# generated
name=example
url=https://example:2379
cacert=/pki/ca.crt
cert=/pki/peer.crt
key=/pki/peer.key
credentials=
container=quorate
# generated
# A unit has no container. That of a pod is etcd once kubeadm owns it.
container=${MEMBER_CONTAINER:-$container}
# The kubelet waits for an API server whose store is gone, and up to 5 minutes between restarts.
patience_seconds=${MEMBER_PATIENCE_SECONDS:-600}

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# Prints something if the member runs.
running() {
    if [ -n "$container" ]; then
        crictl ps --quiet --name "^$container\$" --label io.kubernetes.pod.namespace=kube-system
    elif systemctl is-active quorate | grep -qx -e active -e activating; then
        echo quorate
    fi
}

# Runs `quorate ctl` at the URL $1, with the files that the standby showed to etcd.
ctl() {
    endpoint=$1
    shift
    # shellcheck disable=SC2016 # The inner shell reads the password, so that no command line has it.
    set -- sh -c '[ ! -e "$0" ] || export ETCDCTL_USER="$(cat "$0")"; exec quorate ctl "$@"' "$credentials" \
        --endpoints "$endpoint" --dial-timeout 10s --command-timeout 10s \
        ${cacert:+"--cacert=$cacert"} ${cert:+"--cert=$cert"} ${key:+"--key=$key"} "$@"
    if [ -z "$container" ]; then
        env -i PATH="$PATH" "$@"
    else
        instance=$(running | head -n 1)
        [ -n "$instance" ] && crictl exec "$instance" "$@"
    fi
}

# A linearizable read. Unlike `endpoint health`, it passes under an alarm.
members() {
    ctl "$@" member list --consistency=l
}

# Whether the member with the id $1 serves at one of the URLs $2. A balancer's may lead to another.
serves() {
    for candidate in $(echo "$2" | tr , ' '); do
        if members "$candidate" --write-out json 2>/dev/null | grep -q "\"member_id\":$(printf %u "0x$1")[,}]"; then return 0; fi
    done
    return 1
}

# Fails if a stop of this member would cost the majority. In a cluster of one or two, every stop does.
may_stop() {
    instances=$(running)
    [ -n "$instances" ] || return 0
    listed=$(members "$url") ||
        fail "$name does not serve at $url, and was left as it is: see quorate ctl doctor and quorate ctl standby status"
    others=$(echo "$listed" | awk -F ', ' -v name="$name" '$3 != name && $6 == "false" { print $1 "|" $3 "|" $5 }')
    voters=1 up=0 down=
    for other in $others; do
        voters=$((voters + 1))
        if serves "${other%%|*}" "${other##*|}"; then up=$((up + 1)); else down="$down $(echo "$other" | cut -d '|' -f 2)"; fi
    done
    [ -z "$down" ] || [ $((2 * up)) -gt $voters ] ||
        fail "a restart of $name would cost the majority, since these do not serve:$down. Start or replace them, and repeat"
}

await() {
    end=$(($(date +%s) + patience_seconds))
    until said=$(members "$url" 2>&1); do
        [ "$(date +%s)" -lt $end ] ||
            fail "$name does not serve after $patience_seconds s (${said:-it does not run}): read its log, and repeat here before you go to another host"
        sleep 1
    done
}

# The kubelet restarts a stopped container at once. For a changed manifest it needs a minute.
stop() {
    instances=$(running)
    for instance in $instances; do crictl stop --timeout 60 "$instance" >/dev/null; done
}

case "${1:-}" in
may-stop) may_stop ;;
running) running ;;
stop) stop ;;
await) await ;;
restart)
    if [ -n "$container" ]; then stop; else systemctl restart quorate; fi
    await
    ;;
# A host with pods need not have the program. A member that does not run has nothing to lose.
check-config)
    instance=$(running | head -n 1)
    [ -z "$instance" ] || crictl exec "$instance" quorate check-config "$2"
    ;;
ctl) shift && ctl "$url" "$@" ;;
*) echo "usage: member may-stop|running|stop|await|restart|check-config FILE|ctl ARGUMENT..." >&2 && exit 2 ;;
esac
