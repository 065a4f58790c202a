#!/bin/sh
# Installs this host's keys, configuration and unit. Run it as root, with quorate in /usr/bin.
# With --join, the host takes the place of a member that `quorate ctl member replace` has replaced.
# With --renew, only the certificates are installed, and the running member takes them.
# With --finish, a standby that has taken over from etcd restarts as an ordinary member.
# With --to-kubeadm, a finished member's pod becomes kubeadm's own pod etcd.
set -eu
cd "$(dirname "$0")"

fail() {
    echo "$1" >&2
    exit 1
}

install_certificates() {
    if [ -e tls.key ]; then
        install -b -m 640 -g quorate tls.key /etc/quorate/
        install -b -m 644 tls.crt ca.crt /etc/quorate/
    elif [ -e copy-keys ]; then
        install -m 755 copy-keys /etc/quorate/
        /etc/quorate/copy-keys
    fi
    sync /etc/quorate/* /etc/quorate
}

check_configuration() {
    if [ ! -e quorate.json ]; then
        runuser -u quorate -- /usr/bin/quorate check-config "$1"
    elif [ -x /usr/bin/quorate ]; then
        /usr/bin/quorate check-config "$1"
    elif [ "${2:-}" = in-pod ]; then
        ./member check-config "$1"
    fi
}

# Prints the value of a key, however it is quoted.
value() {
    sed -n "s/^$1: *//p" "$2" | tr -d "\"'\r"
}

check_host() {
    for key in name initial-cluster-token; do
        [ "$(value "$key" quorate.yaml)" = "$(value "$key" /etc/quorate/quorate.yaml)" ] ||
            fail "/etc/quorate/quorate.yaml has another $key: copy this host's own directory"
    done
}

# The kubelet skips names that begin with a dot.
install_pod() {
    cp quorate.json /etc/kubernetes/manifests/.quorate.json
    chmod 600 /etc/kubernetes/manifests/.quorate.json
    mv /etc/kubernetes/manifests/.quorate.json /etc/kubernetes/manifests/quorate.json
    sync /etc/kubernetes/manifests/quorate.json /etc/kubernetes/manifests
}

finish() {
    [ -e settings ] || fail "--finish is for a move from etcd"
    check_host
    ./etcd is-stopped ||
        fail "the hook has not stopped this host's etcd: take over first, or run /etc/quorate/etcd stop"
    ./member may-stop
    if grep -q -e '^standby-' -e '^listen-takeover-urls:' /etc/quorate/quorate.yaml; then
        install_finished
    else
        check_configuration /etc/quorate/quorate.yaml in-pod
    fi
    ./member restart
}

# Keeps all that the operator has changed, but for the addresses that the finish replaces.
install_finished() {
    next=/etc/quorate/quorate.yaml.new
    addresses=$(./settings changed-addresses /etc/quorate/quorate.yaml)
    cp -p /etc/quorate/quorate.yaml $next
    ./settings finish /etc/quorate/quorate.yaml >$next
    check_configuration $next in-pod
    # Said first, so that an interruption cannot hide it.
    [ -z "$addresses" ] || echo "you had changed these addresses, which the finish replaces: $addresses" >&2
    sync $next
    mv -b $next /etc/quorate/quorate.yaml
    sync /etc/quorate
    [ -z "$addresses" ] || fail "/etc/quorate/quorate.yaml now has the planned ones, and quorate.yaml~ has yours. The member was not restarted.
Make your change again in quorate.yaml, keep etcd's client URLs in it, and repeat"
}

if [ -e settings ] && [ -e finished.yaml ]; then
    edited=$(./settings changed finished.yaml)
    [ -z "$edited" ] || fail "finished.yaml is only a preview, so your changes to it would be ignored: $edited
Make them in quorate.yaml here, and in /etc/quorate/quorate.yaml if this host has that. Then delete finished.yaml, and repeat"
fi
if [ -e /etc/quorate/before-kubeadm/quorate.json ] && [ "$*" != --to-kubeadm ]; then
    fail "kubeadm owns this host's member now: use its commands, or move /etc/quorate aside"
fi
case "$*" in
"") state=new ;;
--join) state=existing ;;
--renew)
    check_host
    install_certificates
    check_configuration /etc/quorate/quorate.yaml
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
*) echo "usage: install.sh [--join | --renew | --finish | --to-kubeadm]" >&2 && exit 2 ;;
esac
if [ ! -x /usr/bin/quorate ] && [ ! -e quorate.json ]; then
    fail "/usr/bin/quorate is missing: install the package, or copy the program there"
fi
# A new disk that is mounted there has lost+found.
if [ -n "$(ls -A --ignore=lost+found /var/lib/quorate 2>/dev/null)" ]; then
    fail "/var/lib/quorate holds data, which may need the keys in /etc/quorate: move both aside first"
fi
if [ -e /etc/quorate/has-served ] && [ "$state" = new ]; then
    fail "this host has been a member: give --join to replace that member, or move /etc/quorate aside"
fi

# The package's example has no token, and may be replaced.
if [ -e settings ] && grep -qs '^initial-cluster-token:' /etc/quorate/quorate.yaml; then
    differing=$(./settings compare /etc/quorate/quorate.yaml quorate.yaml)
    [ -z "$differing" ] || fail "/etc/quorate/quorate.yaml differs from quorate.yaml here, which would replace it: $differing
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
        fail "the finish replaces $addresses: undo your change in quorate.yaml here, and make it in /etc/quorate/quorate.yaml afterwards"
    configuration=/etc/quorate/quorate.yaml.new
    ./settings finish quorate.yaml >$configuration
fi
install -b -m 644 backup.pub /etc/quorate/
install -b -m 644 $configuration /etc/quorate/quorate.yaml
rm -f /etc/quorate/quorate.yaml.new
sed -i "s/^initial-cluster-state: .*/initial-cluster-state: $state/" /etc/quorate/quorate.yaml
if [ -e quorate.json ]; then
    install -d -m 700 /var/lib/quorate
    install_certificates
    check_configuration /etc/quorate/quorate.yaml
    install_pod
    exit
fi

getent group quorate >/dev/null || groupadd --system quorate
getent passwd quorate >/dev/null ||
    useradd --system --gid quorate --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate

install -d -m 755 /etc/systemd/system/quorate.service.d
install -m 644 backups.conf /etc/systemd/system/quorate.service.d/
# The package's own unit gets the package's upgrades.
if [ ! -e /usr/lib/systemd/system/quorate.service ] && [ ! -e /lib/systemd/system/quorate.service ]; then
    install -m 644 quorate.service /etc/systemd/system/
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
install_certificates
if [ -e copy-keys ]; then
    install -m 644 quorate-keys.path quorate-keys.service /etc/systemd/system/
    systemctl enable --now quorate-keys.path
fi
check_configuration /etc/quorate/quorate.yaml
