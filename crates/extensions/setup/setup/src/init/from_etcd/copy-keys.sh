#!/bin/sh
# Copies etcd's certificates and keys to where the user quorate may read them.
# quorate-keys.path runs it whenever one of them changes.
set -eu

copy() {
    if ! cmp -s "$1" "/etc/quorate/keys/$2"; then
        install -m 640 -g quorate "$1" "/etc/quorate/keys/.$2.$$"
        sync "/etc/quorate/keys/.$2.$$"
        mv "/etc/quorate/keys/.$2.$$" "/etc/quorate/keys/$2"
        changed=yes
    fi
}

install -d -m 750 -g quorate /etc/quorate/keys
changed=
# generated
copy /etc/etcd/server.crt cert-file
# generated
sync /etc/quorate/keys
# systemd does not watch while this runs, and a renewal writes several files.
if [ -n "$changed" ]; then
    sleep 1
    exec "$0"
fi
