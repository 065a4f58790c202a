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
    LC_ALL=C awk -v addresses="^$addresses\$" -v of_stage="$of_stage" '
        NR == 1 { sub("^\357\273\277", "") }
        { sub(/\r$/, "") }
        /^(---|\.\.\.)[ \t]*$/ { next }
        { is_empty = /^[ \t]*(#|$)/; is_first = !is_empty && /^[^ \t-]/ }
        is_first { key = $0; sub(/[ \t]*:.*/, "", key); gsub(/["\047]/, "", key) }
        '"$1"
}

# Prints KEY=VALUE for the keys that the condition $1 selects: without quotes, and a list with commas.
values() {
    # shellcheck disable=SC2016 # It is awk's.
    by_setting '!is_empty && '"$1"' {
        text = $0
        if (is_first) { sub(/^[^:]*:/, "", text); all[key] = "" }
        sub(/[ \t]#[^"\047]*$/, "", text); sub(/^[ \t]*(- )?[ \t]*/, "", text); sub(/[ \t]*$/, "", text)
        if (text ~ /^\[.*\]$/) { text = substr(text, 2, length(text) - 2); gsub(/[ \t]/, "", text) }
        gsub(/["\047]/, "", text)
        all[key] = all[key] (all[key] == "" ? "" : ",") text
    } END { for (key in all) print key "=" all[key] }'
}

# Prints the keys that are added, changed or missing in the file $2, against the text $1. $3 selects them.
differences() {
    { printf '%s\n' "$1" | values "$3"; values "$3" <"$2"; } |
        LC_ALL=C sort | uniq -u | cut -d = -f 1 | uniq | paste -s -d ' ' -
}

# A second plan for the same hosts has another token.
changed() {
    differences "$as_finished" "$1" 'key !~ /^initial-cluster/'
}

# Whether the manifest $2 has a mount at or above the path $1.
is_mounted() {
    [ "$1" != / ] && { grep -F '"mountPath"' "$2" | grep -qF "\"$1\"" || is_mounted "$(dirname "$1")" "$2"; }
}

# Prints what the manifest $2 needs, so that it has the changes of the configuration $1.
lacking() {
    for key in $(changed "$1"); do
        setting=$(values "key == \"$key\"" <"$1")
        if [ -z "$setting" ]; then
            ! grep -qF "\"--$key=" "$2" || echo "remove the flag --$key"
        elif [ "$(grep -oE "\"--$key=[^\"]*\"" "$2" | tail -n 1)" != "\"--$setting\"" ]; then
            echo "set the flag \"--$setting\""
        fi
        case ${setting#*=} in
        /*) is_mounted "${setting#*=}" "$2" || echo "mount ${setting#*=}" ;;
        esac
    done
}

case "${1:-}" in
finish)
    # shellcheck disable=SC2016 # It is awk's.
    by_setting 'is_empty ? $0 !~ /^# Until `install.sh/ : key !~ of_stage' <"$2"
    printf '%s\n' "$as_finished" | by_setting '!is_empty && key ~ of_stage'
    ;;
changed-addresses) differences "$as_standby" "$2" 'key ~ addresses' ;;
changed) changed "$2" ;;
lacking) lacking "$2" "$3" ;;
*) echo "usage: settings finish|changed-addresses|changed FILE, or lacking FILE MANIFEST" >&2 && exit 2 ;;
esac
