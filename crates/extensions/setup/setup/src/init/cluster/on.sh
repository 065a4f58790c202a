#!/bin/sh
# usage: on NAME[@ADDRESS] [ARGUMENTS OF install.sh]
# Runs install.sh on that host, with its files and with quorate.deb if that lies beside this script.
# The files stay in the host's memory, and only until the end. QUORATE_SSH replaces `ssh -l root`;
# another user needs sudo without a password.
set -eu
cd "$(dirname "$0")"

name=${1:?usage: on NAME [ARGUMENTS OF install.sh]}
shift
case $name in
*@*) address=${name#*@} name=${name%%@*} ;;
*) address=$(cat "hosts/$name/address") ;;
esac
arguments=
for argument; do
    arguments="$arguments '$(printf '%s\n' "$argument" | sed "s/'/'\\\\''/g")'"
done

case "${1:-}" in
--start | --stop | --is-serving | --renew | --keep-trust) set -- ;;
--check | --restore) set -- backup.key quorate.deb ;;
*) set -- quorate.deb ;;
esac
for file; do
    shift
    [ ! -e "$file" ] || set -- "$@" "$file"
done

# shellcheck disable=SC2016
there='home=$(mktemp -d -p /dev/shm) && trap "rm -rf $home" EXIT && trap "exit 1" HUP INT PIPE TERM &&
    mkdir "$home/files" && tar -x -m --no-same-owner -C "$home/files" &&
    $([ "$(id -u)" = 0 ] || echo sudo -n) sh "$home/files/install.sh"'
echo "== $name: install.sh$arguments" >&2
tar -c -h -f - "$@" -C "hosts/$name" . | ${QUORATE_SSH:-ssh -l root} "$address" "$there$arguments"
