#!/bin/sh
# The real kubeadm, without the checks of the machine's kernel and size, which a page's reader has no reason to skip.
case $1 in
init | join) set -- "$@" --ignore-preflight-errors=SystemVerification,NumCPU,Mem,Swap ;;
esac
exec /opt/kubernetes/kubeadm "$@"
