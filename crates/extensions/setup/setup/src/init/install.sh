#!/bin/sh
# Installs this host's keys, configuration and unit, and quorate.deb if that lies here and is newer.
# Run it as root. Without arguments, the host becomes a member of a new cluster.
#   --join [MEMBERS]            it is to join a cluster, which has or will get these members
#   --start [--no-block]        starts the member, now and at each boot
#   --stop                      stops it, also for later boots
#   --update [--no-restart]     it is a member already, and restarts if the new files need that
#   --is-serving                fails unless the member serves, before another one restarts
#   --renew                     installs only the certificates, which the running member takes
#   --keep-trust                installs only its own certificate
#   --resolve SOURCE [FLAGS]    prints what a restore would choose, and changes nothing
#   --check [SOURCE [FLAGS]]    finds what would fail a restore; with a source, restores into scratch space
#   --restore SOURCE [FLAGS]    it is stopped or new, and gets the data of a backup; needs backup.key here
#   --stage MARK SOURCE [FLAGS] restores beside its data, for a cluster that the others join; needs backup.key here
#   --restage MARK SOURCE ...   does that again if the source has changed since
#   --staged-bytes              prints the size of the staged data
#   --room BYTES                fails unless its disk has room for that much data
#   --swap MARK                 it is stopped or new, sets its data aside, and takes the staged data
#   --vacate [--check]          it is stopped or new, sets its data aside, and is to join the restored cluster
#   --old-release               prints 0.5.0 if the host has that release after a restore, and changes nothing
# The work is done by `quorate install-host`. This script finds a program that has that command.
set -eu
cd "$(dirname "$0")"

# The version of the interface between this directory and the program that this option needs.
case "${1:-}" in
--stage | --restage | --staged-bytes | --room | --swap | --vacate | --resolve | --check | --stop | --old-release) version=2 ;;
*) version=1 ;;
esac
is_usable() {
    [ "$("$1" install-host "$version" --probe 2>/dev/null </dev/null)" = usable ]
}
# /dev/shm, /run and /tmp may be mounted with noexec.
make_scratch() {
    scratch=$(mktemp -d /var/lib/quorate-program-XXXXXX)
    trap 'rm -rf "$scratch"' EXIT
    trap 'exit 1' HUP INT PIPE TERM
    chmod 755 "$scratch"
    program=$scratch/usr/bin/quorate
}

if [ "$*" = --old-release ]; then
    ! is_usable /usr/bin/quorate || exit 0
    make_scratch
    [ ! -e quorate.deb ] || dpkg-deb --extract quorate.deb "$scratch"
    ! is_usable "$program" || exit 0
    version=1
    if is_usable /usr/bin/quorate || is_usable "$program"; then echo 0.5.0; fi
    exit 0
fi

! is_usable /usr/bin/quorate || exec /usr/bin/quorate install-host "$version" "$@"

# The host has no program yet, or an older one.
if [ -e quorate ] || [ -e quorate.deb ]; then
    make_scratch
    [ ! -e quorate ] || install -D -m 755 quorate "$program"
    is_usable "$program" || [ ! -e quorate.deb ] || dpkg-deb --extract quorate.deb "$scratch"
    if is_usable "$program"; then
        "$program" install-host "$version" "$@"
        exit
    fi
fi
# At this status, `on` repeats the call with all the programs that it has.
[ ! -e .first-attempt ] || exit 69
# Release 0.5.0 can stop a member too, but it would also stop a server without a token.
version=1
if [ "$*" = --stop ] && grep -qsi '^initial-cluster-token:' /etc/quorate/quorate.yaml && is_usable /usr/bin/quorate; then
    /usr/bin/quorate install-host 1 --stop
    exit
fi
echo "/usr/bin/quorate is missing or older than these files, and no program that came with them runs here.
Put the package of init's release for this host into init's directory as quorate.deb, or install it here.
To keep the host's release, put only that package's program into init's directory, as quorate" >&2
exit 1
