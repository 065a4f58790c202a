# shellcheck shell=sh disable=SC2154,SC2030,SC2031
# Decides whether this pod restarts, founds, joins or replaces a member, and then becomes the server.
# Any step may be cut short: the next start reads the membership again and goes on from there.
# Under the name restore.sh it only fills an empty volume from a backup, in an init container, which no probe cuts short.

ordinal=${ETCD_NAME##*-}
# This file lasts as long as the pod, and the data directory as long as the volume.
has_served=/run/quorate/has-served
trap 'exit 0' TERM

founders() {
    for n in $(seq 0 $((FOUNDERS - 1))); do echo "$SET_NAME-$n=$(peer_url "$n")"; done | paste -sd ,
}

# Whether the server will find a member on the volume: docs/formats/directory.md.
holds_member() {
    if [ -f "$ETCD_DATA_DIR/member/snap" ] || [ -f "$ETCD_DATA_DIR/member/wal" ]; then
        [ -e "$ETCD_DATA_DIR/member/quorate/identity" ] || [ -e "$ETCD_DATA_DIR/identity" ]
    else
        [ -e "$ETCD_DATA_DIR/member/snap/db" ] || { [ -e "$ETCD_DATA_DIR/identity" ] && [ ! -L "$ETCD_DATA_DIR/flight" ]; }
    fi
}

restarts() {
    holds_member || return 1
    # Where no majority answers, this member may be the one that it lacks.
    if ! read_members || is_member "$ordinal"; then
        state=existing cluster="$ETCD_NAME=$(peer_url "$ordinal")"
        return 0
    fi
    if [ -e "$has_served" ]; then
        say "this member was removed; if its pod is to stay, delete the pod and it joins again"
        while :; do sleep 1; done
    fi
    say "the volume is that of a removed member; its data is kept in $ETCD_DATA_DIR.removed"
    rm -rf "$ETCD_DATA_DIR.removed"
    mv -T "$ETCD_DATA_DIR" "$ETCD_DATA_DIR.removed" || exit 1
    FOUNDERS=0
    return 1
}

# Whether pod 0 is founding or has restored a cluster of this size, in which this pod has yet to run.
is_expected() (
    export ETCDCTL_ENDPOINTS="${ETCDCTL_ENDPOINTS%%//*}//$SET_NAME-0.$MEMBERS_DOMAIN:2379"
    # A founder has no majority to log in with. A restored pod 0 has, and may have users.
    export ETCDCTL_USER="${RESTORE_FROM:+${ETCDCTL_USER:-}}" ETCDCTL_PASSWORD="${RESTORE_FROM:+${ETCDCTL_PASSWORD:-}}"
    if ! ask member list --consistency=s --command-timeout=30s; then
        # Until it has a majority, pod 0 refuses the call and says why.
        [ "$cause" != "founding-$FOUNDERS" ] || return 0
        echo "$answer" >&2
        return 1
    fi
    members=$(quorate ctl member list --consistency=s --command-timeout=30s) || return 1
    [ "$(echo "$members" | wc -l)" -eq "$FOUNDERS" ] &&
        { [ "$(member_column "$ordinal" 3)" = "$ETCD_NAME" ] || [ "$(member_column "$ordinal" 6)" = true ]; } &&
        [ -z "$(member_column "$ordinal" 5)" ]
)

# Whether only pod 0 restores, and the others join it. For an earlier feature level or release, each founder restores the same moment.
restores_once() {
    ! printf '%s' "$RESTORE_ARGS" | tr '\n' = | grep -Eq -e '--feature-level=[0-7](=|$)' &&
        quorate backup restore --others-join --help >/dev/null 2>&1
}

# The result is a new cluster, which refuses a pod with an earlier volume.
restores() (
    if restores_once; then set -- --others-join; else set --; fi
    set -f
    IFS='
'
    # shellcheck disable=SC2086
    quorate backup restore "$RESTORE_FROM" $RESTORE_ARGS "$@" --data-dir "$ETCD_DATA_DIR" --name "$ETCD_NAME" --initial-cluster "$(founders)" \
        --initial-cluster-token "$MEMBERS_DOMAIN" --initial-advertise-peer-urls "$(peer_url "$ordinal")"
)

founds() {
    if [ "$ordinal" -ge "$FOUNDERS" ]; then
        say "waiting for a majority; if this cluster has never run, upgrade with --no-hooks --set bootstrap=true and delete the pods"
        return 1
    fi
    cluster=$(founders)
    if [ -n "${RESTORE_FROM:-}" ]; then
        if [ "$ordinal" -eq 0 ] || ! restores_once; then
            say "waiting for the cluster that the init container has found; delete this pod to restore instead"
            return 1
        fi
        if ! is_expected; then
            say "waiting until $SET_NAME-0 has restored the backup"
            return 1
        fi
        say "joining the restored cluster"
        state=existing
        return 0
    fi
    # Every earlier cluster had a pod 0. If that has kept its volume, the empty pods must not make a majority without it.
    if [ "$ordinal" -ne 0 ] && ! is_expected; then
        say "waiting until $SET_NAME-0 bootstraps a cluster, or serves the one that it has"
        return 1
    fi
    say "bootstrapping a cluster of $FOUNDERS"
    state=new
}

# Succeeds once the cluster expects a new member at this pod's address; until then each call takes a step towards that.
joins() {
    if [ "$(member_column "$ordinal" 2)" = unstarted ]; then
        state=existing
        cluster=$(echo "$members" | awk -F ', ' '{ split($4, url, "[/.]"); print ($3 ? $3 : url[3]) "=" $4 }' | paste -sd ,)
        return 0
    elif is_member "$ordinal"; then
        say "the volume is empty: replacing the member that had this address"
        quorate ctl member replace "$(member_id "$ordinal")" >/dev/null
    elif [ "$ordinal" -eq 0 ] || is_voter $((ordinal - 1)); then
        say "joining the cluster"
        quorate ctl member add "$ETCD_NAME" --peer-urls "$(peer_url "$ordinal")" >/dev/null
    else
        say "waiting until $SET_NAME-$((ordinal - 1)) votes: members join one at a time"
    fi
    return 1
}

begins() {
    if read_members; then
        # A pod that has seen a cluster never founds another.
        FOUNDERS=0
        joins
    else
        founds
    fi
}

if [ "$0" = restore.sh ]; then
    if [ "$ordinal" -ne 0 ] && restores_once; then exit 0; fi
    # A pod that finds a cluster joins it instead.
    until holds_member || [ "$ordinal" -ge "$FOUNDERS" ] || read_members; do
        say "restoring a cluster of $FOUNDERS"
        restores && break
        say "the restore has failed, and is tried again in a minute"
        sleep 60 &
        wait
    done
    exit 0
fi

restarts || until begins; do sleep 1; done
touch "$has_served"
serve --initial-advertise-peer-urls "$(peer_url "$ordinal")" \
    --initial-cluster-state "$state" --initial-cluster "$cluster" "$@"
