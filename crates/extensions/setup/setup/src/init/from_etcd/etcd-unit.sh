#!/bin/sh
# Stops this host's etcd and keeps it down, or starts it again. install.sh and the hook run it.
set -eu
# generated
unit=etcd.service
drop_ins=
# generated
folder=/etc/systemd/system/$unit.d
# A disabled unit is still started by an upgrade or by another unit, and one in /etc cannot be masked.
mark=$folder/stopped-by-quorate

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

check() {
    systemctl is-active --quiet "$unit" || fail "$unit does not run: start it, or plan again with --etcd-unit"
    paths=$(systemctl show --value --property DropInPaths "$unit")
    quorate init --move-step check-drop-ins -- "$unit" "$drop_ins" "$paths"
}

prepare() {
    install -d -m 755 "$folder"
    printf '[Unit]\nConditionPathExists=!%s\n' "$mark" >"$folder/zz-quorate.conf"
    sync "$folder/zz-quorate.conf" "$folder" /etc/systemd/system
    systemctl daemon-reload
}

case "$*" in
install)
    check
    prepare
    ;;
check) check ;;
stop)
    [ -e "$folder/zz-quorate.conf" ] || prepare
    touch "$mark"
    sync "$mark" "$folder"
    # Units that require etcd keep running. With open watches, SIGTERM takes many seconds.
    systemctl stop --no-block --job-mode=ignore-dependencies "$unit"
    systemctl kill --signal KILL --kill-who main "$unit" 2>/dev/null || true
    ;;
start)
    rm -f "$mark"
    sync "$folder"
    systemctl start --no-block "$unit"
    ;;
is-stopped) [ -e "$mark" ] || systemctl show --value --property LoadState "$unit" | grep -qx -e not-found -e masked ;;
*) echo "usage: etcd check|stop|start" >&2 && exit 2 ;;
esac
