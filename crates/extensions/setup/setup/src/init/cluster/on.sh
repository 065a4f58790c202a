#!/bin/sh
# usage: on NAME[@ADDRESS] [ARGUMENTS OF install.sh]
# Runs install.sh on that host, with its files and with quorate.deb if that lies beside this script.
# The files stay in the host's memory, and only until the end. QUORATE_SSH replaces `ssh -l root`;
# another user needs sudo without a password.
set -eu
program=$(command -v quorate) && programs=$(cd "$(dirname "$program")" && pwd) || programs=
cd "$(dirname "$0")"
[ ! -f quorate ] || programs=$PWD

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

key='' bucket='' package=''
[ ! -e quorate.deb ] || package=quorate.deb
sent=$package
case "${1:-}" in
--start | --stop | --is-serving | --renew | --keep-trust) sent='' ;;
--check | --resolve | --restore | --stage | --restage)
    [ ! -e backup.key ] || key=backup.key
    # The source may be a bucket, although the members write to a directory.
    ! grep -qs '^[^#]' bucket.env || bucket=bucket.env
    ;;
esac

# usage: send MARK [ARGUMENTS OF tar]. The host gets an empty file with the name MARK.
# A run locks its directory. One that is not locked is that of a killed run, and may hold keys.
send() {
    # shellcheck disable=SC2016 # The host's shell expands these.
    there='for left in /dev/shm/*/.quorate-on; do
            [ ! -O "$left" ] || flock -n "${left%/*}" rm -rf "${left%/*}" </dev/null
        done 2>/dev/null
        home=$(mktemp -d -p /dev/shm) && trap "rm -rf $home" EXIT && trap "exit 1" HUP INT PIPE TERM &&
        exec 9<"$home" && { ! flock 9 2>/dev/null || : >"$home/.quorate-on"; } &&
        mkdir "$home/files" && tar -x -m --no-same-owner -C "$home/files" && : >"$home/files/'$1'" &&
        $([ "$(id -u)" = 0 ] || echo sudo -n) sh "$home/files/install.sh"'
    shift
    tar -c -h -f - ${key:+"$key"} ${bucket:+"$bucket"} ${sent:+"$sent"} -C "hosts/$name" . "$@" |
        ${QUORATE_SSH:-ssh -l root} "$address" "$there$arguments"
}

echo "== $name: install.sh$arguments" >&2
status=0
send .first-attempt || status=$?
[ $status = 69 ] || exit $status
# The host's program is missing or too old to run install.sh, which has changed nothing.
sent=$package
send .second-attempt ${programs:+-C "$programs" quorate}
