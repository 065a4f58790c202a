# shellcheck shell=sh
confine() {
    quorate ctl role get "$1" >/dev/null 2>&1 || quorate ctl role add "$1"
    quorate ctl role grant-permission "$1" --prefix readwrite "$2"
    rights=$(quorate ctl role get "$1" -w json)
    if printf '%s\n' "$rights" | grep -qF '},{'; then
        users=$(quorate ctl user list)
        holders=$(printf '%s\n' "$users" | while IFS= read -r user; do
            roles=$(quorate ctl user get -w json -- "$user") || exit
            case $roles in *[[,]\""$1"\"[],]*) printf '%s\n' "$user" ;; esac
        done)
        quorate ctl role delete "$1"
        quorate ctl role add "$1"
        quorate ctl role grant-permission "$1" --prefix readwrite "$2"
        printf '%s\n' "$holders" | while IFS= read -r user; do
            [ -z "$user" ] || quorate ctl user grant-role -- "$user" "$1"
        done
    fi
    quorate ctl user get "$1" >/dev/null 2>&1 || quorate ctl user add "$1" --no-password
    quorate ctl user grant-role "$1" "$1"
}
