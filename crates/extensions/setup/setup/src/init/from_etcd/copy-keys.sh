#!/bin/sh
# Copies etcd's certificates and keys to where the user quorate may read them.
# quorate-keys.path runs it whenever one of them changes.
set -eu

# A file that is missing must not keep back the others, such as a new authority.
copy() {
    if [ ! -e "$1" ] && [ "${2#standby-}" != "$2" ] && [ "$(quorate init --move-step stage /etc/quorate/quorate.yaml)" = finished ]; then
        # Only the standby needed it, and it may hold root's password.
        rm -f "/etc/quorate/keys/$2"
    elif [ ! -f "$1" ]; then
        echo "$1 is missing, so /etc/quorate/keys/$2 is not renewed: put it there" >&2
        status=1
    elif ! cmp -s "$1" "/etc/quorate/keys/$2"; then
        install -m 640 -g quorate "$1" "/etc/quorate/keys/.$2.$$"
        sync "/etc/quorate/keys/.$2.$$"
        mv "/etc/quorate/keys/.$2.$$" "/etc/quorate/keys/$2"
        changed=yes
    fi
}

install -d -m 750 -g quorate /etc/quorate/keys
changed='' status=0
# generated
copy /etc/etcd/server.crt cert-file
# generated
sync /etc/quorate/keys
# systemd does not watch while this runs, and a renewal writes several files.
if [ -n "$changed" ]; then
    sleep 1
    exec "$0"
fi
exit $status
