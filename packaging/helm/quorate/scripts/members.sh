# shellcheck shell=sh
# What the other scripts share.
set -eu
# They ask the Service of the pods that are ready. An operator's ctl in a member's pod asks that member.
export ETCDCTL_ENDPOINTS="${SERVICE_ENDPOINT:-$ETCDCTL_ENDPOINTS}"

say() {
    echo "chart: $*" >&2
}

peer_url() {
    echo "$PEER_SCHEME://$SET_NAME-$1.$MEMBERS_DOMAIN:2380"
}

# Becomes the server. Where it keeps a store, replicas are spread by the pod's node and zone.
serve() {
    unset ETCDCTL_PASSWORD
    exec quorate server ${NODE_NAME:+"--tikv-labels=host=$NODE_NAME${NODE_ZONE:+,zone=$NODE_ZONE}"} "$@"
}

# Runs a verb of ctl with -w fields, and sets $answer to all that it prints. If it fails, $cause is the field Cause, or empty.
ask() {
    cause=
    if answer=$(quorate ctl "$@" -w fields 2>&1); then return 0; fi
    cause=$(field Cause)
    [ -n "$cause" ] || cause=$(cause_in_earlier_release)
    return 1
}

# Prints the value of the field $1 in $answer.
field() {
    printf '%s\n' "$answer" | awk -v name="\"$1\"" '$1 == name && $2 == ":" { gsub(/"/, "", $3); print $3 }'
}

# FROZEN WORDS. An image of 0.5.0 or earlier prints no Cause, so these are the errors as it was released.
# No other script reads a sentence. Do not change these along with a message, and add none.
cause_in_earlier_release() {
    case $answer in
        *"does not serve TiKV's API"*) echo no-store ;;
        *"TiKV's API has no users"*) echo store-denies-client ;;
        *"HTTP status 421"*) echo host-not-listed ;;
        *"it is founding a cluster of ${FOUNDERS:-} members"*) echo "founding-$FOUNDERS" ;;
    esac
}

# Sets $listed to lines of "id state address", for the stores that are not retired. It fails as ask does.
# shellcheck disable=SC2034
list_stores() {
    ask store list || return 1
    listed=$(printf '%s\n' "$answer" | awk -F '"' '
        $2 == "ID" { id = $4 }
        $2 == "ADDRESS" { address = $4 }
        $2 == "STATE" && $4 != "Tombstone" { print id, $4, address }')
}

# Sets $members to etcdctl's lines of "id, status, name, peer URL, client URL, is learner". It fails unless a majority confirms them.
read_members() {
    members=$(quorate ctl member list --consistency=l)
}

# Prints column $2 of the member whose pod has the ordinal $1, or nothing.
member_column() {
    echo "$members" | awk -F ', ' -v host="//$SET_NAME-$1.$MEMBERS_DOMAIN:" -v column="$2" 'index($4, host) { print $column }'
}

member_id() {
    member_column "$1" 1
}

is_member() {
    [ -n "$(member_id "$1")" ]
}

is_voter() {
    [ "$(member_column "$1" 6)" = false ]
}
