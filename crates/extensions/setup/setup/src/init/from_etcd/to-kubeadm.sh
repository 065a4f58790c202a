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

check_manifest() {
    lacking=$(./settings lacking $installed etcd.yaml)
    [ -z "$lacking" ] || fail "$installed has changes that the new manifest lacks. In etcd.yaml here:
$lacking
Do likewise in kubeadm's extraArgs and patches, and repeat"
}

# A setting that was changed after the planning is not in the plan's manifest.
check_settings() {
    ! grep -q '^standby-of-etcd:' /etc/quorate/quorate.yaml || fail "the member is still a standby: run install.sh --finish first"
    for key in $(./settings changed /etc/quorate/quorate.yaml); do
        case $key in
        data-dir | listen-peer-urls) fail "the hand-over needs the planned $key: undo your change in /etc/quorate/quorate.yaml" ;;
        esac
    done
    ./member check-config $installed
    check_manifest
    variables=$(grep -o '"[A-Z][A-Z0-9_]*_[A-Z0-9_]*"' $manifests/quorate.json | grep -vx '"ETCD_DATA_DIR"' || true)
    for variable in $variables; do
        grep -qF "$variable" etcd.yaml ||
            fail "the plan lacks the variable $variable of quorate.json: add it to etcd.yaml here and to kubeadm's extraEnvs, and repeat"
    done
}

# Otherwise kubeadm's next upgrade or join would start etcd's own image, or leave the backups out.
check_cluster_configuration() {
    unread='the read has failed'
    stored=$({ ./member ctl get /registry/configmaps/kube-system/kubeadm-config --print-value-only || echo "$unread"; } | tr -d '\0')
    case $stored in
    *"$unread") fail "kubeadm's configuration cannot be read: correct the cause above, such as a missing file of credentials, and repeat" ;;
    *'kind: ClusterConfiguration'*) ;;
    *) echo "warning: kubeadm's configuration is absent or encrypted: see that it has the plan's kubeadm.yaml" >&2 && return ;;
    esac
    for text in "$repository" "$tag" archive-to backup-encrypt-to; do
        case $stored in
        *"$text"*) ;;
        *) fail "kubeadm's configuration lacks $text: merge the plan's kubeadm.yaml into it, by kubectl -n kube-system edit configmap kubeadm-config" ;;
        esac
    done
    case $stored in
    *'  external:'*) fail "kubeadm's configuration has etcd as external: replace that by the plan's kubeadm.yaml" ;;
    esac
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

# Also when the step is repeated: it ends by changing the peer URL of the member of this name.
installed=/etc/quorate/quorate.yaml
[ -e $installed ] || installed=$retired/quorate.yaml
[ -e $installed ] || fail "this host has no member of a move from etcd"
for key in $(./settings changed $installed); do
    case $key in
    name | initial-advertise-peer-urls) fail "$installed has another $key: copy this host's own directory" ;;
    esac
done
if [ -e $manifests/quorate.json ]; then
    check_settings
    check_host
    [ -n "$(./member running)" ] || fail "the member does not run: start it first"
    ./member may-stop
    check_cluster_configuration
    install -d $retired
    mv $manifests/quorate.json $retired/
    sync $retired /etc/quorate $manifests
fi
[ -e $retired/quorate.json ] || fail "this host has no pod of a move from etcd"
# A container that the kubelet still restarts finds no configuration, and the hook no longer reaches the pod etcd.
for file in /etc/quorate/quorate.yaml /etc/quorate/etcd /etc/kubernetes/etcd.yaml.stopped-by-quorate; do
    [ ! -e $file ] || mv $file $retired/
done
./member stop
[ -e "$data/member/quorate" ] || move_data
if [ ! -e $manifests/etcd.yaml ]; then
    # Again, since this directory may have been copied anew after an interruption.
    installed=$retired/quorate.yaml
    (check_manifest) || fail "The member is down until then"
    install -m 644 /etc/quorate/backup.pub "$recipients"
    [ ! -e etcd-quorate+strategic.json ] || install -D -m 644 -t /etc/kubernetes/patches etcd-quorate+strategic.json
    # The kubelet skips names that begin with a dot.
    install -m 600 etcd.yaml $manifests/.etcd.yaml
    sync -f $manifests
    mv $manifests/.etcd.yaml $manifests/etcd.yaml
    sync $manifests
fi

# The manifest listens at both peer ports, so the member is reached before and after the update.
export MEMBER_CONTAINER=etcd
./member await || fail "its manifest is now $manifests/etcd.yaml: correct it there"
id=$(./member ctl member list | awk -F ', ' -v name="$name" '$3 == name { print $1 }')
./member ctl member update "$id" --peer-urls "$peer_url"
./member await
# Only what has moved. The pod could write nowhere else, so a saved backup may lie here.
rm -rf $source/member $source/member.token
find $source -mindepth 1 -maxdepth 1 -type l -lname 'member/quorate/*' -delete
left=$(ls -A --ignore=lost+found $source)
[ -z "$left" ] || printf 'no longer used, and kept in %s:\n%s\n' $source "$left" >&2
