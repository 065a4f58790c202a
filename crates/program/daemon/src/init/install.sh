#!/bin/sh
# Installs this host's keys, configuration and unit. Run it as root, with quorate in /usr/bin.
# With --join, the host takes the place of a member that `quorate ctl member replace` has replaced.
# With --renew, only the certificates are installed, and the running member takes them.
set -eu
cd "$(dirname "$0")"

install_certificates() {
    install -b -m 640 -g quorate tls.key /etc/quorate/
    install -b -m 644 tls.crt ca.crt /etc/quorate/
    sync /etc/quorate/* /etc/quorate
    runuser -u quorate -- /usr/bin/quorate check-config /etc/quorate/quorate.yaml
}

case "$*" in
"") state=new ;;
--join) state=existing ;;
--renew)
    for key in name initial-cluster-token; do
        if ! grep -qxF "$(grep "^$key: " quorate.yaml)" /etc/quorate/quorate.yaml; then
            echo "/etc/quorate/quorate.yaml has another $key: copy this host's own directory" >&2
            exit 1
        fi
    done
    install_certificates
    exit
    ;;
*) echo "usage: install.sh [--join | --renew]" >&2 && exit 2 ;;
esac
if [ ! -x /usr/bin/quorate ]; then
    echo "/usr/bin/quorate is missing: install the package, or copy the program there" >&2
    exit 1
fi
if [ -n "$(ls -A /var/lib/quorate 2>/dev/null)" ]; then
    echo "/var/lib/quorate holds data, which may need the keys in /etc/quorate: move both aside first" >&2
    exit 1
fi
if [ -e /etc/quorate/has-served ] && [ "$state" = new ]; then
    echo "this host has been a member: give --join to replace that member, or move /etc/quorate aside" >&2
    exit 1
fi

getent group quorate >/dev/null || groupadd --system quorate
getent passwd quorate >/dev/null ||
    useradd --system --gid quorate --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate

install -d -m 755 /etc/quorate /etc/systemd/system/quorate.service.d
install -b -m 644 backup.pub quorate.yaml /etc/quorate/
sed -i "s/^initial-cluster-state: .*/initial-cluster-state: $state/" /etc/quorate/quorate.yaml
install -m 644 backups.conf /etc/systemd/system/quorate.service.d/
# The package's own unit gets the package's upgrades.
if [ ! -e /usr/lib/systemd/system/quorate.service ] && [ ! -e /lib/systemd/system/quorate.service ]; then
    install -m 644 quorate.service /etc/systemd/system/
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
install_certificates
