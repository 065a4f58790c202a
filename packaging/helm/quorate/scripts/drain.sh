# shellcheck shell=sh disable=SC2153,SC2154
# What shrink.sh does about stores. A store is named by its id: one that lost its volume leaves two at one address.

# Sets $stores to lines of "id state stays|goes address", for the stores of this release that are not retired.
read_stores() {
    if ! list_stores; then
        [ "$cause" = no-store ] || return 1
        listed=
    fi
    stores=$(echo "$listed" | awk -v set="$SET_NAME" -v members="$MEMBERS_DOMAIN" -v stores="$STORES_DOMAIN" \
        -v member_count="$REPLICAS" -v store_count="$STORES" '
        function ordinal(prefix, domain,    n) {
            n = substr($3, length(prefix) + 1) + 0
            return $3 == prefix n "." domain ":2379" ? n : -1
        }
        {
            member = ordinal(set "-", members)
            store = ordinal(set "-store-", stores)
            if (member >= 0 || store >= 0)
                print $1, $2, (member >= member_count || store >= store_count ? "goes" : "stays"), $3
        }')
}

# Before a rollback that drains nothing, the last pod of each set may be down: it replaces those first.
remaining_stores_are_up() {
    first=
    if [ -n "${IS_ROLLBACK:-}" ] && ! echo "$stores" | grep -q ' goes '; then
        first=" $SET_NAME-$((REPLICAS - 1)).$MEMBERS_DOMAIN:2379 $SET_NAME-store-$((STORES - 1)).$STORES_DOMAIN:2379 "
    fi
    down=$(echo "$stores" | awk -v first="$first" '$3 == "stays" && !index(first, " " $4 " ") && ($2 == "Disconnected" || $2 == "Down") { print $1 " at " $4; exit }')
    [ -z "$down" ] || say "waiting for store $down, which is down; if its volume is lost, drain it"
    [ -z "$down" ]
}

# All drains begin before any is awaited, so that no region moves to a store that goes next.
drain_surplus() {
    # Counted first: a small store is retired, for good, before the next drain can be refused.
    # One that is being drained already (Offline) does not stay, even if its pod does.
    staying=$(echo "$stores" | awk '$3 == "stays" && $2 != "Offline" { n++ } END { print n + 0 }')
    if [ "$staying" -lt "$REGION_REPLICAS" ] && echo "$stores" | grep -q ' goes '; then
        say "$staying stores would remain for $REGION_REPLICAS replicas of each region, so no pod goes"
        exit 1
    fi
    begun=
    for id in $(echo "$stores" | awk '$3 == "goes" { print $1 }'); do
        say "draining store $id"
        if ! quorate ctl store drain --no-wait "$id"; then
            for earlier in $begun; do quorate ctl store undrain "$earlier" || true; done
            say "the stores that would remain can't take the regions, so no pod goes"
            exit 1
        fi
        begun="$begun $id"
    done
    for id in $begun; do
        quorate ctl store drain "$id" || return 1
    done
}

# An image from before the stores has no such verb, and ends with a status of wrong usage.
image_lacks_stores() {
    status=0
    quorate ctl store --help >/dev/null 2>&1 || status=$?
    [ "$status" -eq 1 ] || [ "$status" -eq 2 ]
}

# Below feature level 4, a member with --tikv only waits to open its store.
level_lacks_stores() (
    ask upgrade status || true
    case $(field FeatureLevel) in [0-3]) ;; *) return 1 ;; esac
)

# Without tikv.enabled the stores' pods go undrained, so this succeeds only on an answer that rules stores out.
has_no_stores() {
    if ask store list || [ "$cause" = store-denies-client ]; then
        say "the members have stores, and would refuse to start without them: set tikv.enabled"
        exit 1
    fi
    # --host-whitelist refuses the question on every member, with or without a store.
    if [ "$cause" = no-store ] || [ "$cause" = host-not-listed ] || image_lacks_stores || level_lacks_stores; then
        return 0
    fi
    say "waiting to learn whether there are stores: $answer"
    return 1
}

# Succeeds once every store that stays is up, and every other is retired.
stores_are_settled() {
    if [ "$TIKV" != true ]; then
        has_no_stores
        return
    fi
    if ! read_stores; then
        say "waiting for the list of stores: $answer"
        return 1
    fi
    remaining_stores_are_up && drain_surplus
}
