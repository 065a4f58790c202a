#!/bin/bash
# Writes `repository` into the current directory. Usage: write.sh QUORATE
# A cluster is restored, the old one returns, and the new one claims the backups.
set -eu
quorate=$1 home=$(mktemp -d)
trap 'jobs -p | xargs kill; wait; rm -r "$home"' EXIT
start() {
  "$quorate" server --data-dir "$home/$1" --initial-cluster-token prod --archive-to repository \
    --listen-client-urls "http://127.0.0.1:$2" --advertise-client-urls "http://127.0.0.1:$2" \
    --listen-peer-urls "http://127.0.0.1:$(($2 + 1))" 2> /dev/null &
}
start old 2379
until "$quorate" ctl put key value && ls repository/*/bases/*; do sleep 0.1; done
"$quorate" backup save repository
"$quorate" backup restore repository --to-latest --data-dir "$home/new"
start new 2479
until ls repository/timelines/*-disputes-*; do sleep 0.1; done
"$quorate" ctl --endpoints 127.0.0.1:2479 archive claim
