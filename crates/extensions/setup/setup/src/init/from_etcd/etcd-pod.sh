#!/bin/sh
# Stops this host's etcd and keeps it down, or starts it again. install.sh and the hook run it.
set -eu
# generated
container=etcd
namespace=kube-system
# generated
manifest=/etc/kubernetes/manifests/etcd.yaml
# The kubelet would run any file in that directory, whatever its name.
aside=/etc/kubernetes/etcd.yaml.stopped-by-quorate

containers() {
    crictl ps --quiet --name "^$container\$" --label "io.kubernetes.pod.namespace=$namespace"
}

move() {
    [ ! -e "$1" ] || mv "$1" "$2"
    sync /etc/kubernetes /etc/kubernetes/manifests
}

case "$*" in
install | check)
    if [ ! -e $manifest ] || [ -z "$(containers)" ]; then
        echo "crictl finds no etcd that runs from $manifest: start it, or correct this script" >&2
        exit 1
    fi
    ;;
stop)
    move $manifest $aside
    running=$(containers)
    for id in $running; do crictl stop --timeout 0 "$id"; done
    ;;
start) move $aside $manifest ;;
is-stopped) [ ! -e $manifest ] ;;
*) echo "usage: etcd check|stop|start" >&2 && exit 2 ;;
esac
