#!/bin/sh
# Installs this host's standby for the move from etcd, and quorate.deb if that lies here and is newer.
# Run it as root. Without arguments, the host becomes one of the first members.
#   --join [MEMBERS]            it is to join a cluster, which has or will get these members
#   --finish                    a standby that has taken over restarts as an ordinary member
#   --to-kubeadm                a finished member's pod becomes kubeadm's own pod etcd
#   --renew                     installs only the certificates, which the running member takes
# For a unit:
#   --start [--no-block]        starts the member, now and at each boot
#   --stop                      stops it, also for later boots
#   --is-serving                fails unless the member serves, before another one restarts
set -eu
cd "$(dirname "$0")"

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

installed=/etc/quorate/quorate.yaml
next=$installed.new

# Runs a part that every host with a unit has.
on_unit() {
    [ ! -e quorate.json ] || fail "$1 is for a unit, and the kubelet runs this member"
    /usr/bin/quorate install-host 1 "$@"
}

# Status 7 says that only the backups' target fails, which must not keep a member from serving.
check_configuration() {
    status=0
    if [ ! -e quorate.json ]; then
        on_unit --check-config "$1"
    elif [ -x /usr/bin/quorate ]; then
        said=$(/usr/bin/quorate check-config "$1" 2>&1) || status=$?
        echo "$said" >&2
        # A bucket's keys may be in the pod alone.
        case $said in *"open the target of"*) status=7 ;; esac
    elif [ "${2:-}" = in-pod ]; then
        ./member check-config "$1" || status=$?
    fi
    [ $status = 0 ] || [ $status = 7 ] || exit $status
    [ $status = 0 ] || echo "warning: going on without backups; the doctor reports it until the target is repaired" >&2
}

check_host() {
    [ -e $installed ] || fail "this host has no member: run install.sh without arguments, or with --join"
    keys=$(./settings identity quorate.yaml $installed)
    [ -z "$keys" ] || fail "$installed has another $keys: copy this host's own directory"
}

install_package() {
    [ -e quorate.deb ] || return 0
    have=$(dpkg-query --show --showformat '${db:Status-Status} ${Version}' quorate 2>/dev/null) || have=
    if [ "${have%% *}" != installed ] || dpkg --compare-versions "${have#* }" lt "$(dpkg-deb --field quorate.deb Version)"; then
        dpkg --install quorate.deb </dev/null
    fi
}

# The kubelet skips names that begin with a dot.
install_pod() {
    cp quorate.json /etc/kubernetes/manifests/.quorate.json
    chmod 600 /etc/kubernetes/manifests/.quorate.json
    mv /etc/kubernetes/manifests/.quorate.json /etc/kubernetes/manifests/quorate.json
    sync /etc/kubernetes/manifests/quorate.json /etc/kubernetes/manifests
}

finish() {
    check_host
    ./etcd is-stopped ||
        fail "the hook has not stopped this host's etcd: take over first. If that is done, run /etc/quorate/etcd stop"
    ./member may-stop
    stage=$(./settings stage $installed)
    if [ "$stage" = standby ]; then
        # A standby serves at etcd's address only after the take-over, which may-stop has checked.
        [ -n "$(./member running)" ] || fail "the member does not run, so nothing shows that it has taken over: start it, and repeat"
        install_finished
    else
        check_configuration $installed in-pod
    fi
    ./member restart
}

# Keeps all that the operator has changed, but for the addresses that the finish replaces.
install_finished() {
    addresses=$(./settings changed-addresses $installed)
    cp -p $installed $next
    ./settings finish $installed >$next
    check_configuration $next in-pod
    # Said first, so that an interruption cannot hide it.
    [ -z "$addresses" ] || echo "you had changed these addresses, which the finish replaces: $addresses" >&2
    sync $next
    mv -b $next $installed
    sync /etc/quorate
    [ -z "$addresses" ] || fail "$installed now has the planned ones, and quorate.yaml~ has yours. The member was not restarted.
Make your change again in quorate.yaml, keep etcd's client URLs in it, and repeat"
}

if [ -e finished.yaml ]; then
    edited=$(./settings changed finished.yaml)
    [ -z "$edited" ] || fail "finished.yaml is only a preview, so your changes to it would be ignored: $edited
Make them in quorate.yaml here, and in /etc/quorate/quorate.yaml if this host has that. Then delete finished.yaml, and repeat"
fi
if [ -e /etc/quorate/before-kubeadm/quorate.json ] && [ "$*" != --to-kubeadm ]; then
    fail "kubeadm owns this host's member now: use its commands, or move /etc/quorate aside"
fi

state=new members=''
case "$*" in
"") ;;
--join) state=existing ;;
"--join "*) state=existing members=$2 ;;
--start | "--start --no-block" | --stop | --is-serving)
    on_unit "$@"
    exit
    ;;
--renew)
    check_host
    if [ -e quorate.json ]; then check_configuration $installed; else on_unit --renew; fi
    exit
    ;;
--finish)
    finish
    exit
    ;;
--to-kubeadm)
    [ -e to-kubeadm ] || fail "--to-kubeadm is for a move from kubeadm's static pods"
    exec ./to-kubeadm
    ;;
--update* | --keep-trust | --check* | --restore*) fail "$1 is not for a move from etcd" ;;
*)
    echo "usage: install.sh [--join [MEMBERS] | --start [--no-block] | --stop | --renew | --is-serving | --finish | --to-kubeadm]" >&2
    exit 2
    ;;
esac
case $members in *[\"\\\|\&]*) fail "--join takes NAME=URL,NAME=URL,... without quotes, backslashes, | or &" ;; esac

data=$(./settings data-dir quorate.yaml)
# A new disk that is mounted there has lost+found.
for directory in /var/lib/quorate "$data"; do
    [ -z "$(ls -A --ignore=lost+found "$directory" 2>/dev/null)" ] ||
        fail "$directory holds data, which may need the keys in /etc/quorate: move both aside first"
done
if [ -e /etc/quorate/has-served ] && [ "$state" = new ]; then
    fail "this host has been a member: give --join to replace that member, or move /etc/quorate aside"
fi
install_package
if [ ! -e quorate.json ]; then
    [ -x /usr/bin/quorate ] || fail "/usr/bin/quorate is missing: put the package into this directory as quorate.deb, or install it here"
    ./member check-program
fi

# The package's example may be replaced.
stage=none
[ ! -e $installed ] || stage=$(./settings stage $installed)
if [ "$stage" != none ]; then
    differing=$(./settings compare $installed quorate.yaml)
    [ -z "$differing" ] || fail "$installed differs from quorate.yaml here, which would replace it: $differing
Copy your changes into quorate.yaml here, or move that file aside, and repeat"
    [ ! -e /etc/quorate/backup.pub ] || cmp -s backup.pub /etc/quorate/backup.pub ||
        fail "/etc/quorate/backup.pub differs from backup.pub here: copy the key that the cluster uses over the other, and repeat"
fi

install -d -m 755 /etc/quorate
configuration=quorate.yaml
if [ -e etcd ] && { [ "$state" = new ] || ! ./etcd is-stopped; }; then
    ./etcd install
    install -m 755 etcd /etc/quorate/
elif [ -e etcd ]; then
    echo "this host has no etcd, so the member joins as after the move, at etcd's addresses"
    addresses=$(./settings changed-addresses quorate.yaml)
    [ -z "$addresses" ] ||
        fail "the finish replaces $addresses: undo your change in quorate.yaml here, and make it in $installed afterwards"
    configuration=$next
    ./settings finish quorate.yaml >$configuration
fi
install -b -m 644 backup.pub /etc/quorate/
install -b -m 644 $configuration $installed
rm -f $next
sed -i "s/^initial-cluster-state: .*/initial-cluster-state: $state/" $installed
[ -z "$members" ] || sed -i "s|^initial-cluster: .*|initial-cluster: \"$members\"|" $installed
if [ -e quorate.json ]; then
    install -d -m 700 /var/lib/quorate
    sync /etc/quorate/* /etc/quorate
    check_configuration $installed
    install_pod
    exit
fi
[ ! -e etcd.conf ] || install -D -m 644 -t /etc/systemd/system/quorate.service.d etcd.conf
if [ "$stage" = none ]; then on_unit --unit new; else on_unit --unit; fi
