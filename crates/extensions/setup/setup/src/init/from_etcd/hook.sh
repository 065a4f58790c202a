#!/bin/sh
# usage: hook check|stop|start
# For `quorate ctl standby take-over` and `go-back`, which name a member of etcd in SOURCE_NAME.
set -eu

case "$*" in
check | stop | start) ;;
*) echo "usage: hook check|stop|start" >&2 && exit 2 ;;
esac
case $SOURCE_NAME in
# generated
example) host=example ;;
# generated
*) printf '%s\n' "the plan lacks etcd's member $SOURCE_NAME: plan again, with a file of each member" >&2 && exit 1 ;;
esac
exec ssh "root@$host" /etc/quorate/etcd "$1"
