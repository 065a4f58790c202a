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
        /^(---|\.\.\.)[ \t]*(#.*)?$/ { next }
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

# Whether the key $1 of the file $2 has one line, whose value `values` reads exactly.
is_plain() {
    form="^$1: +([A-Za-z0-9/][^\"'#\\\\ ]*|\"[^\"'#\\\\]*\"|'[^\"'#\\\\]*') *\$"
    own=$(by_setting "!is_empty && key == \"$1\"" <"$2")
    [ "$(printf '%s\n' "$own" | wc -l)" = 1 ] && printf '%s\n' "$own" | grep -qE "$form" &&
        # YAML reads these as switches, and a flag does not.
        ! printf '%s\n' "$own" | grep -qiE ': +(yes|no|on|off|y|n) *$'
}

# Whether the manifest has a mount at or above the path $1.
is_mounted() {
    [ "$1" != / ] && { printf '%s\n' "$manifest" | grep -F '"mountPath"' | grep -qF "\"$1\"" || is_mounted "$(dirname "$1")"; }
}

# Prints what the manifest $2 needs, so that it has the changes of the configuration $1.
lacking() {
    manifest=$(sed -E 's/(^|[[:space:]])#.*//' "$2")
    for key in $(changed "$1"); do
        setting=$(values "key == \"$key\"" <"$1")
        # The last mention counts, in any of etcd's spellings.
        flag=$(printf '%s\n' "$manifest" | grep -oE "\"--?(experimental-)?$key(=[^\"]*)?\"" | tail -n 1)
        variable=ETCD_$(echo "$key" | tr a-z- A-Z_)
        ! printf '%s\n' "$manifest" | grep -qF "\"$variable\"" || echo "remove the variable $variable"
        if [ -z "$setting" ]; then
            [ -z "$flag" ] || echo "remove the flag $flag, with its value"
        elif ! is_plain "$key" "$1"; then
            echo "nothing yet: first write $key in $1 as NAME: \"VALUE\", with a flag's name, true or false for a switch, commas in a list, and no comment"
        else
            [ "$flag" = "\"--$setting\"" ] || echo "set the flag \"--$setting\""
            printf '%s\n' "${setting#*=}" | tr ',=' '[\n*]' | grep '^/' | while read -r path; do
                is_mounted "$path" || echo "mount $path"
            done
        fi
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
compare)
    other=$(cat "$3")
    keys='key !~ of_stage && key !~ /^initial-cluster/'
    # Addresses that the finish has written are no change of the operator's.
    [ -z "$(differences "$as_finished" "$2" 'key ~ addresses')" ] || keys="(key ~ addresses || $keys)"
    differences "$other" "$2" "$keys"
    ;;
lacking) lacking "$2" "$3" ;;
*) echo "usage: settings finish|changed-addresses|changed FILE, compare FILE OTHER, or lacking FILE MANIFEST" >&2 && exit 2 ;;
esac
