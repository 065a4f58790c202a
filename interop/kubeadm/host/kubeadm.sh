#!/bin/sh
# The real kubeadm, without the checks of the machine's kernel and size, which a page's reader has no reason to skip.
# /etc/kubeadm-release names another release than the usual one.
case "$*" in
init* | join*) set -- "$@" --ignore-preflight-errors=SystemVerification,NumCPU,Mem,Swap ;;
# The stand-in for the pause image cannot run that job, and the cluster has no CoreDNS.
"upgrade apply"*) set -- "$@" --ignore-preflight-errors=SystemVerification,CreateJob,CoreDNSUnsupportedPlugins,CoreDNSMigration ;;
upgrade*) set -- "$@" --ignore-preflight-errors=SystemVerification ;;
esac
exec "/opt/kubernetes/$(cat /etc/kubeadm-release 2>/dev/null)/kubeadm" "$@"
