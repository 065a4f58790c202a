#!/bin/sh
# What kubeadm asks of systemd, for the services of boot.sh.
unit=${2%.service}

stop() {
    touch "/run/$unit.off"
    if pid=$(cat "/run/$unit.pid" 2>/dev/null) && kill "$pid" 2>/dev/null; then
        while [ -d "/proc/$pid" ]; do sleep 0.2; done
    fi
}

case $1 in
stop) stop ;;
start) rm -f "/run/$unit.off" ;;
restart) stop && rm -f "/run/$unit.off" ;;
is-active) case $unit in kubelet | containerd) [ ! -e "/run/$unit.off" ] && echo active ;; *) false ;; esac ;;
esac
