#!/bin/sh
# Asks and restarts this host's member, for install.sh. The member's own program makes the decisions.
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

instance() {
    [ -z "$container" ] || running | head -n 1
}

# Runs a step in the member's container, or else with the host's program.
step() {
    id=$(instance)
    ${id:+crictl exec "$id"} quorate init --move-step "$@"
}

# Runs a step that calls the member.
ask() {
    [ -z "$container" ] || [ -n "$(instance)" ] || fail "it does not run"
    step "--name=$name" "--url=$url" "--cacert=$cacert" "--cert=$cert" "--key=$key" "--credentials=$credentials" "$@"
}

# usage: examine VERB [--OPTION=VALUE | FILE]... A container gets copies in the directory that it mounts.
examine() {
    verb=$1
    shift
    if [ -n "$(instance)" ]; then
        copies=$(mktemp -d /etc/quorate/.examined-XXXXXX)
        trap 'rm -r "$copies"' EXIT
        trap 'exit 1' HUP INT PIPE TERM
        for word; do
            shift
            case $word in
            --*) ;;
            *) copy=$(mktemp -d "$copies/XXX")/${word##*/} && cp "$word" "$copy" && word=$copy || exit ;;
            esac
            set -- "$@" "$word"
        done
    fi
    step "$verb" "$@"
}

check_program() {
    step probe 2>/dev/null || fail "the member's program does not answer, or is older than the plan: use the release that has written it"
}

await() {
    end=$(($(date +%s) + patience_seconds))
    until said=$(ask serves 2>&1); do
        [ "$(date +%s)" -lt $end ] ||
            fail "$name does not serve after $patience_seconds s ($said): read its log, and repeat here before you go to another host"
        sleep 1
    done
}

# The kubelet restarts a stopped container at once. For a changed manifest it needs a minute.
stop() {
    instances=$(running)
    for id in $instances; do crictl stop --timeout 60 "$id" >/dev/null; done
}

verb=${1:-}
case $verb in
may-stop)
    instances=$(running)
    [ -z "$instances" ] || { check_program && ask may-stop; }
    ;;
running) running ;;
stop) stop ;;
await) await ;;
restart)
    if [ -n "$container" ]; then stop; else systemctl restart quorate; fi
    await
    ;;
# A host with pods need not have the program. A member that does not run has nothing to lose.
check-config)
    id=$(instance)
    [ -z "$id" ] || crictl exec "$id" quorate check-config "$2"
    ;;
check-program) check_program ;;
examine) shift && examine "$@" ;;
ctl | announce | check-kubeadm) shift && ask "$verb" -- "$@" ;;
*) echo "usage: member may-stop|running|stop|await|restart|check-config FILE|ctl ARGUMENT..." >&2 && exit 2 ;;
esac
