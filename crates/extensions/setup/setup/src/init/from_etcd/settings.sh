#!/bin/sh
# Compares a configuration with the planned ones, for install.sh. The plan's own files may have been edited.
set -eu
# generated
as_standby='name: example'
as_finished='name: example'
# generated
# The keys whose values the finish replaces or drops.
addresses='(listen-(client|client-http|metrics|takeover)|advertise-client)-urls'
of_stage="^($addresses|initial-cluster-state|standby-.*)\$"

# Runs the awk program $1 on each line, with `key` set to the setting that the line belongs to.
by_setting() {
    tr -d '\r' | awk -v addresses="^$addresses\$" -v of_stage="$of_stage" '
        { is_empty = /^[ \t]*(#|$)/ }
        !is_empty && /^[^ \t-]/ { key = $0; sub(/[ \t]*:.*/, "", key); gsub(/["\047]/, "", key) }
        '"$1"
}

# Prints the keys that are added, changed or missing in the file $2, against the text $1. $3 selects them.
differences() {
    lines="!is_empty && $3 { print key, \$0 }"
    { printf '%s\n' "$1" | by_setting "$lines" | sort -u; by_setting "$lines" <"$2" | sort -u; } |
        sort | uniq -u | cut -d ' ' -f 1 | uniq | paste -s -d ' ' -
}

case "${1:-}" in
finish)
    # shellcheck disable=SC2016 # It is awk's.
    by_setting 'is_empty ? $0 !~ /^# Until `install.sh/ : key !~ of_stage' <"$2"
    printf '%s\n' "$as_finished" | by_setting '!is_empty && key ~ of_stage'
    ;;
changed-addresses) differences "$as_standby" "$2" 'key ~ addresses' ;;
# A second plan for the same hosts has another token.
changed) differences "$as_finished" "$2" 'key !~ /^initial-cluster/' ;;
*) echo "usage: settings finish|changed-addresses|changed FILE" >&2 && exit 2 ;;
esac
