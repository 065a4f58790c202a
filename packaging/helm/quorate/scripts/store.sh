# shellcheck shell=sh disable=SC2154
# Becomes a store that is not a member. It never drains itself: the hook of an upgrade does that.

# This file lasts as long as the pod, and the data directory as long as the volume.
has_served=/run/quorate/has-served
trap 'exit 0' TERM

# The server ends when its store is retired, and leaves this file.
if [ -e "$ETCD_DATA_DIR/joined-store/retired" ]; then
    if [ -e "$has_served" ]; then
        say "this store was drained; if its pod is to stay, delete the pod and it joins again"
        while :; do sleep 1; done
    fi
    say "the volume is that of a drained store; its data is kept in $ETCD_DATA_DIR.removed"
    rm -rf "$ETCD_DATA_DIR.removed"
    mv -T "$ETCD_DATA_DIR" "$ETCD_DATA_DIR.removed"
fi

until list_stores; do
    say "waiting for members that serve TiKV's API: $answer"
    sleep 1
done
known=$(echo "$listed" | awk -v address="$ETCD_NAME.$STORES_DOMAIN:2379" '$3 == address { print $1 }')

if [ ! -e "$ETCD_DATA_DIR/joined-store" ]; then
    for id in $known; do
        say "the volume is empty: store $id, which had this address, is rebuilt elsewhere"
        quorate ctl store drain --no-wait "$id" || true
    done
    touch "$has_served"
elif [ -n "$known" ]; then
    touch "$has_served"
fi
# Otherwise an earlier pod ended before it heard that its store was retired. The server learns it now, and the next start joins.

until read_members; do sleep 1; done
serve --tikv-join "$(echo "$members" | awk -F ', ' '{ print $4 }' | paste -sd ,)" "$@"
