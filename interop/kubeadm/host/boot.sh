#!/bin/sh
# Stands in for systemd: keeps a node's services running, but for those that systemctl.sh has stopped.

keep() {
    while :; do
        if [ ! -e "/run/$1.off" ]; then
            "$2" >>"/var/log/$1.log" 2>&1 &
            echo $! >"/run/$1.pid"
            wait $!
            rm "/run/$1.pid"
        fi
        sleep 1
    done
}

# As kubeadm's drop-in starts it.
run_kubelet() {
    [ -e /var/lib/kubelet/config.yaml ] || exit
    # shellcheck disable=SC1091
    . /var/lib/kubelet/kubeadm-flags.env
    # shellcheck disable=SC2086
    exec kubelet --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf \
        --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS
}

# On the host, which saves an image with iptables. Only the chart needs Services, and writes this file.
run_proxy() {
    [ -e /etc/kube-proxy.conf ] || exit
    exec kube-proxy --kubeconfig=/etc/kube-proxy.conf --cluster-cidr=10.244.0.0/16 --oom-score-adj=0 --conntrack-max-per-core=0 \
        --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
}

touch /run/booted
until ip -4 address show eth0 2>/dev/null | grep -q inet; do sleep 0.2; done
if [ "$(hostname)" != admin ]; then
    mkdir /run/sshd
    /usr/sbin/sshd
    keep containerd containerd &
    keep kubelet run_kubelet &
    keep kube-proxy run_proxy &
fi
exec sleep infinity
