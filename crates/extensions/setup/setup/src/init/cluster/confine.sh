# shellcheck shell=sh
confine() {
    quorate ctl user get "$1" >/dev/null 2>&1 || quorate ctl user add "$1" --no-password
    quorate ctl role get "$1" >/dev/null 2>&1 || quorate ctl role add "$1"
    rights=$(quorate ctl role get "$1")
    if printf '%s\n' "$rights" | grep '^[[:space:]]' | grep -qvF "(prefix $2)"; then
        users=$(quorate ctl user list)
        holders=$(printf '%s\n' "$users" | while IFS= read -r user; do
            roles=$(quorate ctl user get -- "$user") || exit
            case "${roles#*Roles:} " in *" $1 "*) printf '%s\n' "$user" ;; esac
        done)
        quorate ctl role delete "$1"
        quorate ctl role add "$1"
        printf '%s\n' "$holders" | while IFS= read -r user; do
            [ -z "$user" ] || quorate ctl user grant-role -- "$user" "$1"
        done
    fi
    quorate ctl role grant-permission "$1" --prefix readwrite "$2"
    quorate ctl user grant-role "$1" "$1"
    roles=$(quorate ctl user get "$1")
    printf '%s\n' "$roles" | sed -n 's/^Roles: //p' | tr ' ' '\n' | while read -r role; do
        [ "$role" = "$1" ] || quorate ctl user revoke-role "$1" "$role"
    done
}
