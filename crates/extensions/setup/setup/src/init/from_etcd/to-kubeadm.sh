#!/bin/sh
# Moves this host's member into kubeadm's own pod etcd, for install.sh. If it is interrupted, repeat it.
set -eu
# generated
name=example
repository=registry.example/quorate
tag=1.0.0
data=/var/lib/etcd
peer_url=https://example:2380
recipients=/etc/kubernetes/pki/etcd/backup.pub
# generated
manifests=/etc/kubernetes/manifests
# The step is under way, or done, once the member's own manifest is here.
retired=/etc/quorate/before-kubeadm
source=/var/lib/quorate

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# A link crosses mounts no more than a rename does. mv would copy, and could be cut short.
can_rename() {
    ln -f $source/member/snap "$data/.probe" 2>/dev/null && rm "$data/.probe"
}

check_host() {
    [ ! -e $manifests/etcd.yaml ] || fail "$manifests/etcd.yaml exists: run /etc/quorate/etcd stop first"
    [ ! -e "$data/member/quorate" ] || fail "$data holds a member of Quorate already: move $data/member aside"
    crictl inspecti "$repository/etcd:$tag" >/dev/null 2>&1 || crictl pull "$repository/etcd:$tag" >/dev/null ||
        fail "this host cannot get $repository/etcd:$tag: build the Containerfile's target etcd, and push it under that name"
    [ -d "$data" ] || install -d -m 700 "$data"
    needed_kib=$(du -sk $source/member | cut -f 1)
    can_rename || [ "$needed_kib" -lt "$(df -k --output=avail "$data" | tail -n 1)" ] ||
        fail "$data has no room for a copy of $source, $needed_kib KiB: delete etcd's old $data/member, or enlarge the disk"
}

# A renamed directory goes on with its history in the backups, and a copy begins a new one.
move_data() {
    [ ! -e "$data/member" ] || mv -T "$data/member" "$(mktemp -d "$data/.before-quorate-XXXXXX")/member"
    if can_rename; then
        mv -T $source/member "$data/member"
    else
        rm -rf "$data/.arriving"
        cp -a $source/member "$data/.arriving"
        sync -f "$data"
        mv -T "$data/.arriving" "$data/member"
    fi
    sync "$data" $source
}

if [ -e $manifests/quorate.json ]; then
    [ -e /etc/quorate/quorate.yaml ] || fail "this host has no member of a move from etcd"
    [ -n "$(./member running)" ] || fail "the member does not run: start it first"
    ./member check-config /etc/quorate/quorate.yaml
    ./member check-program
    ./settings check-hand-over /etc/quorate/quorate.yaml etcd.yaml $manifests/quorate.json
    check_host
    ./member may-stop
    ./member check-kubeadm "$repository" "$tag"
    # No program can check a manifest while the member is down, so a repetition takes this copy.
    install -d $retired
    install -m 600 etcd.yaml $retired/
    printf '%s\n' "$name $peer_url" >$retired/member
    sync $retired/etcd.yaml $retired/member $retired
    mv $manifests/quorate.json $retired/
    sync $retired /etc/quorate $manifests
fi
[ -e $retired/quorate.json ] || fail "this host has no pod of a move from etcd"
# The step ends by changing the peer URL of the member of this name.
[ "$(cat $retired/member)" = "$name $peer_url" ] || fail "another member's hand-over has begun here: copy this host's own directory"
# A container that the kubelet still restarts finds no configuration, and the hook no longer reaches the pod etcd.
for file in /etc/quorate/quorate.yaml /etc/quorate/etcd /etc/kubernetes/etcd.yaml.stopped-by-quorate; do
    [ ! -e $file ] || mv $file $retired/
done
./member stop
[ -e "$data/member/quorate" ] || move_data
if [ ! -e $manifests/etcd.yaml ]; then
    cmp -s etcd.yaml $retired/etcd.yaml ||
        echo "warning: etcd.yaml has changed since the step began, and is not used: make your changes in $manifests/etcd.yaml" >&2
    install -m 644 /etc/quorate/backup.pub "$recipients"
    [ ! -e etcd-quorate+strategic.json ] || install -D -m 644 -t /etc/kubernetes/patches etcd-quorate+strategic.json
    # The kubelet skips names that begin with a dot.
    install -m 600 $retired/etcd.yaml $manifests/.etcd.yaml
    sync -f $manifests
    mv $manifests/.etcd.yaml $manifests/etcd.yaml
    sync $manifests
fi

# The manifest listens at both peer ports, so the member is reached before and after the update.
export MEMBER_CONTAINER=etcd
./member await || fail "its manifest is now $manifests/etcd.yaml: correct it there"
./member announce "$peer_url"
./member await
# Only what has moved. The pod could write nowhere else, so a saved backup may lie here.
rm -rf $source/member $source/member.token
find $source -mindepth 1 -maxdepth 1 -type l -lname 'member/quorate/*' -delete
left=$(ls -A --ignore=lost+found $source)
[ -z "$left" ] || printf 'no longer used, and kept in %s:\n%s\n' $source "$left" >&2
