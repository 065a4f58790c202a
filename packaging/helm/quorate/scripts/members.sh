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

# Sets $members to lines of "id, status, name, peer URL, client URL, is learner". It fails unless a majority confirms them.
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
