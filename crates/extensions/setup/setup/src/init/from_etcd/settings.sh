#!/bin/sh
# Compares a configuration with the planned ones, for install.sh. The plan's own files may have been edited.
set -eu
# generated
as_standby='name: example'
as_finished='name: example'
standby_urls='standby-of-etcd: example'
finished_urls='listen-client-urls: example'
# generated
member=$(dirname "$0")/member

case $#:${1:-} in
2:finish | 2:changed-addresses | 2:changed | 2:stage | 2:data-dir | 3:compare | 3:identity | 3:lacking | 4:check-hand-over) ;;
*) echo "usage: settings finish|changed-addresses|changed FILE, compare FILE OTHER, or lacking FILE MANIFEST" >&2 && exit 2 ;;
esac
if "$member" check-program 2>/dev/null; then
    exec "$member" examine "$@" "--standby=$as_standby" "--finished=$as_finished"
fi

# A host has no program until its pod runs. Until then, the lines that init has written are
# compared as text, and any difference counts.
text=$(cat "$2")
before=${text%%"$standby_urls"*}
after=${text#*"$standby_urls"}

# Prints the lines of the text $1 in a fixed order, as they are after the finish.
comparable() {
    case $1 in *"$standby_urls"*) set -- "${1%%"$standby_urls"*}$finished_urls${1#*"$standby_urls"}" ;; esac
    printf '%s\n' "$1" | grep -v -e '^initial-cluster' -e '^#' -e '^$' | sort
}

needs_program() {
    echo "only the program can examine the changes in $1, and no pod runs it: copy quorate into /usr/local/bin, and repeat" >&2
    exit 1
}

case $1 in
changed) [ "$(comparable "$text")" = "$(comparable "$as_finished")" ] || echo "its text" ;;
compare) [ "$(comparable "$text")" = "$(comparable "$(cat "$3")")" ] || echo "its text" ;;
identity) for key in initial-cluster-token name; do [ "$(grep "^$key:" "$2")" = "$(grep "^$key:" "$3")" ] || echo $key; done ;;
data-dir) sed -n 's/^data-dir: *//p' "$2" | tr -d "\"'\r" ;;
stage) if grep -q '^standby-' "$2"; then echo standby; elif grep -q '^initial-cluster-token:' "$2"; then echo finished; else echo none; fi ;;
finish | changed-addresses)
    case $before$after in *-urls* | *standby-*) needs_program "$2" ;; esac
    [ "$before" != "$text" ] || needs_program "$2"
    [ "$1" != finish ] || printf '%s\n' "$before$finished_urls$after" | sed 's/^initial-cluster-state: .*/initial-cluster-state: existing/'
    ;;
*) needs_program "$2" ;;
esac
