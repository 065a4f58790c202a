# shellcheck shell=sh disable=SC2154
# Lets an upgrade begin only when every voter that stays is healthy: the restart of one pod could otherwise cost the majority.
# Before a rollback, the pod with the highest ordinal may be down: a bad update stops there, and the rollback replaces it first.
# Drains the stores whose pods are about to go. Only this hook drains, so a pod that restarts keeps its regions.
# Removes the members whose pods are about to go, the last one first, while they still count towards a majority.
# If any of that takes too long, the Job's deadline fails the upgrade, and no pod goes or restarts.

trap 'exit 1' TERM

if [ -z "${FOUNDERS:-}" ] && ! read_members; then
    say "the release is not installed yet, so there is no cluster to guard"
    exit 0
fi

last_ordinal() {
    echo "$members" | sed -n "s|.*://$SET_NAME-\([0-9]*\)\.$MEMBERS_DOMAIN:2380,.*|\1|p" | sort -n | tail -n 1
}

# A linearizable read at the member itself. Unlike `endpoint health` it passes under an alarm, which the upgrade may be meant to cure.
is_healthy() {
    ETCDCTL_ENDPOINTS="${ETCDCTL_ENDPOINTS%%//*}//$SET_NAME-$1.$MEMBERS_DOMAIN:2379" \
        quorate ctl member list --consistency=l >/dev/null
}

remaining_voters_are_healthy() {
    for n in $(seq 0 $((REPLICAS - 1))); do
        if [ "$n" != "${IS_ROLLBACK:+$last}" ] && is_voter "$n" && ! is_healthy "$n"; then
            say "waiting for $SET_NAME-$n, which is not healthy; --no-hooks upgrades without it, but may cost the majority"
            return 1
        fi
    done
}

has_pod() {
    getent hosts "$1" >/dev/null
}

# With one or two members, the pod that a bad update has stopped takes the majority with it. No pod goes, so there is nothing to guard.
is_small_and_stays() {
    [ "$REPLICAS" -le 2 ] && has_pod "$SET_NAME-0.$MEMBERS_DOMAIN" &&
        ! has_pod "$SET_NAME-$REPLICAS.$MEMBERS_DOMAIN" && ! has_pod "$SET_NAME-store-$STORES.$STORES_DOMAIN"
}

while :; do
    until read_members; do
        if [ -n "${IS_ROLLBACK:-}" ] && is_small_and_stays; then
            say "no majority answers, and no pod goes: the rollback may be the repair"
            exit 0
        fi
        say "waiting for a majority; --no-hooks upgrades without one, but must not lower replicas"
        sleep 1
    done
    last=$(last_ordinal)
    if ! remaining_voters_are_healthy || ! stores_are_settled; then
        sleep 1
        continue
    fi
    [ "$last" -ge "$REPLICAS" ] || exit 0
    say "removing $SET_NAME-$last"
    quorate ctl member remove "$(member_id "$last")" || sleep 1
done
