#!/bin/sh
# Installs this host's keys, configuration and unit, and quorate.deb if that lies here and is newer.
# Run it as root. Without arguments, the host becomes a founder.
#   --join [MEMBERS]            it is to join a cluster, which has or will get these members
#   --start [--no-block]        starts the member, now and at each boot
#   --stop                      stops it, also for later boots
#   --check [SOURCE [FLAGS]]    finds what would fail a restore; with a source, restores into scratch space
#   --update [--no-restart]     it is a member already, and restarts if the new files need that
#   --is-serving                fails unless the member serves, before another one restarts
#   --renew                     installs only the certificates, which the running member takes
#   --keep-trust                installs only its own certificate
#   --restore SOURCE [FLAGS]    it is stopped or new, and gets the data of a backup; needs backup.key here
# After a move from etcd:
#   --finish                    a standby that has taken over restarts as an ordinary member
#   --to-kubeadm                a finished member's pod becomes kubeadm's own pod etcd
set -eu
cd "$(dirname "$0")"

fail() {
    echo "$1" >&2
    exit 1
}

# The files as they were installed, by which later edits are known.
installed=/etc/quorate/installed
restart_due=/run/quorate-restart-due
not_serving="the member does not serve, so no other may restart: start it with --start, or run init again"
no_program="/usr/bin/quorate is missing: put the package into init's directory as quorate.deb, or install it here"

# usage: put MODE FILE. Replaces a file whole, and only if it differs.
put() {
    if ! cmp -s "$2" "/etc/quorate/$2"; then
        install -m "$1" -g "$([ "$1" = 640 ] && echo quorate || echo root)" "$2" "/etc/quorate/$2.new"
        sync "/etc/quorate/$2.new"
        [ ! -e "/etc/quorate/$2" ] || cp -p "/etc/quorate/$2" "/etc/quorate/$2~"
        mv "/etc/quorate/$2.new" "/etc/quorate/$2"
    fi
}

remember() {
    install -d -m 700 $installed
    cp "/etc/quorate/$1" $installed/
}

install_own_certificate() {
    put 640 tls.key
    put 644 tls.crt
}

install_certificates() {
    if [ -e tls.key ]; then
        install_own_certificate
        # Open connections would outlast their authority. A sole one that changes was only extended.
        if [ -e /etc/quorate/ca.crt ] && [ "$(grep -c BEGIN /etc/quorate/ca.crt)" -gt 1 ]; then
            ! grep -qvxFf ca.crt /etc/quorate/ca.crt || touch $restart_due
        fi
        put 644 ca.crt
        remember ca.crt
        remember_changes
    elif [ -e copy-keys ]; then
        install -m 755 copy-keys /etc/quorate/
        /etc/quorate/copy-keys
    fi
    sync /etc/quorate/* /etc/quorate
}

# systemd would skip another form, and print the line with its secret into the journal.
check_bucket_file() {
    [ -e "$1" ] || return 0
    lines=$(grep -a -n -v -E "^(#.*|[A-Za-z_][A-Za-z0-9_]*=([^\"'\\[:space:]]*|'[^']*'|\"[^\"\\]*\"))?\$" "$1" | cut -d : -f 1 | xargs)
    [ -z "$lines" ] || fail "$1: these lines are not NAME=VALUE, without export, spaces or a carriage return: $lines"
}

# Runs a command with the bucket's keys that the unit has, or is about to get.
with_bucket() (
    file=$([ -e bucket.env ] && echo bucket.env || echo /etc/quorate/bucket.env)
    if [ -e "$file" ]; then
        check_bucket_file "$file"
        while IFS= read -r line || [ -n "$line" ]; do
            case $line in "" | "#"*) continue ;; esac
            secret=${line#*=}
            case $secret in \'* | \"*) secret=${secret#?} && secret=${secret%?} ;; esac
            export "${line%%=*}=$secret"
        done <"$file"
    fi
    cd /
    exec "$@"
)

install_bucket_file() {
    grep -q bucket.env backups.conf || return 0
    if [ -e bucket.env ]; then
        put 600 bucket.env
        remember bucket.env
    elif [ ! -e /etc/quorate/bucket.env ]; then
        install -m 600 /dev/null /etc/quorate/bucket.env
        remember bucket.env
    fi
    chown root /etc/quorate/bucket.env
    chmod 600 /etc/quorate/bucket.env
    check_bucket_file /etc/quorate/bucket.env
}

# Status 7 says that only the backups' target fails, which must not keep a member from serving.
check_configuration() {
    status=0
    if [ ! -e quorate.json ]; then
        with_bucket runuser -u quorate -- /usr/bin/quorate check-config "$1" || status=$?
    elif [ -x /usr/bin/quorate ]; then
        said=$(/usr/bin/quorate check-config "$1" 2>&1) || status=$?
        echo "$said" >&2
        # A bucket's keys may be in the pod alone.
        case $said in *"open the target of"*) status=7 ;; esac
    elif [ "${2:-}" = in-pod ]; then
        ./member check-config "$1" || status=$?
    fi
    [ $status = 0 ] || [ $status = 7 ] || exit $status
    [ $status = 0 ] || echo "warning: going on without backups; the doctor reports it until the target is repaired" >&2
}

# Prints the value of a key, however it is quoted.
value() {
    sed -n "s/^$1: *//p" "$2" | tr -d "\"'\r"
}

# usage: check_host [KEY]. With a key, only that is compared.
check_host() {
    for key in ${1:-name} initial-cluster-token; do
        [ "$(value "$key" quorate.yaml)" = "$(value "$key" /etc/quorate/quorate.yaml)" ] ||
            fail "/etc/quorate/quorate.yaml has another $key: copy this host's own directory"
    done
}

# The list of members and the state count only at a first start.
differs() {
    [ "$(grep -s -v -E '^initial-cluster(-state)?:' "$1")" != "$(grep -s -v -E '^initial-cluster(-state)?:' "$2")" ]
}

# An older copy of the directory would bring back replaced keys and retired users.
is_current() {
    [ ! -e changes ] || [ ! -s $installed/changes ] || grep -qxF "$(tail -n 1 $installed/changes)" changes
}

check_current() {
    is_current ||
        fail "another copy of init's directory has changed this host since: use that one. If it is lost, remove $installed/changes here"
}

remember_changes() {
    install -d -m 700 $installed
    [ ! -e changes ] || cp changes $installed/
}

check_unedited() {
    check_current
    for file in quorate.yaml ca.crt backup.pub bucket.env; do
        base=$([ -e "$installed/$file" ] && echo "$installed/$file" || echo "first/$file")
        if [ -e "$file" ] && [ -e "/etc/quorate/$file" ] && differs "/etc/quorate/$file" "$file" && differs "/etc/quorate/$file" "$base"; then
            [ "$file" != quorate.yaml ] || diff "$file" "/etc/quorate/$file" >&2 || true
            fail "/etc/quorate/$file was edited on this host, and would be replaced. Make it equal to the $file of init's directory: change either, and run init again"
        fi
    done
}

is_member() {
    grep -qs '^initial-cluster-token:' /etc/quorate/quorate.yaml
}

# Under bft, a new member starts before it is added.
is_joining() {
    [ "$(value consensus quorate.yaml)" = bft ] && is_member && [ "$(value initial-cluster-state /etc/quorate/quorate.yaml)" = existing ] &&
        [ "$(systemctl show --value --property MainPID quorate)" != 0 ]
}

install_package() {
    [ -e quorate.deb ] || return 0
    have=$(dpkg-query --show --showformat '${db:Status-Status} ${Version}' quorate 2>/dev/null) || have=
    if [ "${have%% *}" != installed ] || dpkg --compare-versions "${have#* }" lt "$(dpkg-deb --field quorate.deb Version)"; then
        dpkg --install quorate.deb </dev/null
    fi
}

install_unit() {
    install -d -m 755 /etc/systemd/system/quorate.service.d
    install -m 644 backups.conf /etc/systemd/system/quorate.service.d/
    [ ! -e etcd.conf ] || install -m 644 etcd.conf /etc/systemd/system/quorate.service.d/
    # The package's own unit gets the package's upgrades.
    if [ ! -e /usr/lib/systemd/system/quorate.service ] && [ ! -e /lib/systemd/system/quorate.service ]; then
        install -m 644 quorate.service /etc/systemd/system/
    fi
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
    fi
}

# usage: prepare_share [new]. The share may hang, and a directory in its place would hide that it is not mounted.
prepare_share() {
    share=$(sed -n 's/^# Backups: //p' backups.conf)
    [ -n "$share" ] || return 0
    device=$(timeout -s KILL 5 stat -c %d "$(dirname "$share")" 2>/dev/null) || return 0
    if owner=$(timeout -s KILL 5 stat -c %u "$share" 2>/dev/null); then
        # All hosts must write as one user.
        [ "${1:-}" != new ] || getent passwd "$owner" >/dev/null || usermod --uid "$owner" quorate
    elif [ "$device" != "$(stat -c %d /)" ]; then
        timeout -s KILL 5 runuser -u quorate -- mkdir -m 700 "$share" 2>/dev/null ||
            timeout -s KILL 5 install -d -m 700 -o quorate -g quorate "$share" || true
    fi
}

update() {
    is_member || fail "this host has no member: run init again, with --replace if it is a new machine or --restore if all are"
    check_host
    check_unedited
    was=$(systemctl is-active quorate) || true
    if [ -z "$1" ]; then
        install_package
    fi
    next=/etc/quorate/quorate.yaml.new
    install -m 644 quorate.yaml $next
    # A member that has not served yet keeps the settings of its first start.
    if [ ! -e /etc/quorate/has-served ] && [ "$(value initial-cluster-state /etc/quorate/quorate.yaml)" = existing ]; then
        sed -i "s/^initial-cluster-state: .*/initial-cluster-state: existing/" $next
    fi
    prepare_share
    check_configuration $next
    for file in quorate.yaml backup.pub bucket.env; do
        [ ! -e $file ] || ! differs $file /etc/quorate/$file || touch $restart_due
    done
    cmp -s backups.conf /etc/systemd/system/quorate.service.d/backups.conf || touch $restart_due
    sync $next
    if cmp -s $next /etc/quorate/quorate.yaml; then rm $next; else mv -b $next /etc/quorate/quorate.yaml; fi
    remember quorate.yaml
    put 644 backup.pub
    remember backup.pub
    install_bucket_file
    install_unit
    install_certificates
    if [ "$was" != active ]; then
        [ -n "$1" ] || fail "the files are installed, but $not_serving"
        echo "the member does not serve, and is left as it is: see systemctl status quorate" >&2
    elif [ -z "$1" ]; then
        # A start also waits for a restart that the package has begun.
        timeout 300 systemctl "$([ -e $restart_due ] && echo restart || echo start)" quorate ||
            fail "the member has not come back, so leave the others as they are: see journalctl --unit quorate"
        rm -f $restart_due
    elif [ -e $restart_due ]; then
        echo "the member needs a restart, which the next --update makes" >&2
    fi
}

# usage: contents DIRECTORY ACTION..., with the actions of find.
contents() {
    directory=$1
    shift
    find "$directory/" -mindepth 1 -maxdepth 1 ! -name lost+found ! -name '.before-restore-*' "$@"
}

# The host may get another name, since its data is replaced.
check_restore() {
    [ -e backup.key ] || fail "a restore needs init's backup.key in this directory"
    case $data in *[!A-Za-z0-9/._-]* | [!/]* | "" | /) fail "write data-dir in quorate.yaml as a plain absolute path, alone on its line" ;; esac
    [ -x /usr/bin/quorate ] || [ -e quorate.deb ] || fail "$no_program"
    if is_member; then
        check_host initial-cluster-token
        check_unedited
    fi
}

# usage: restore_into DIRECTORY SOURCE [FLAGS]
restore_into() (
    into=$1
    private=$(mktemp -d /run/quorate-restore-XXXXXX)
    trap 'rm -rf "$private"' EXIT
    trap 'exit 1' HUP INT PIPE TERM
    cp backup.key "$private/"
    sed "s|^data-dir: .*|data-dir: $into|" quorate.yaml >"$private/quorate.yaml"
    chown -R quorate "$private" || exit
    shift
    # Root reads every user's copies, unless the share takes it for a stranger.
    user=$(with_bucket /usr/bin/quorate backup list "$1" >/dev/null 2>&1 && echo root || echo quorate)
    # Otherwise the restore warns that the service cannot open its files.
    chown "$user" "$into"
    # A file that is not encrypted, such as etcd's snapshot, takes no key.
    if [ ! -f "$1" ] || head -c 64 "$1" | grep -a -q -e '^age-encryption.org/' -e 'BEGIN AGE'; then
        set -- "$@" --decrypt-with "$private/backup.key"
    fi
    status=0
    with_bucket runuser -u "$user" -- /usr/bin/quorate backup restore "$@" --config-file "$private/quorate.yaml" || status=$?
    chown -R -h quorate:quorate "$into"
    exit $status
)

new_aside() {
    install -d -m 700 -o quorate -g quorate "$data"
    mktemp -d "$data/.before-restore-$(date -u +%Y%m%dT%H%M%SZ)-XXXXXX"
}

rehearse() {
    install_package
    scratch=$(new_aside)
    trap 'rm -rf "$scratch"' EXIT
    trap 'exit 1' HUP INT PIPE TERM
    said=$(restore_into "$scratch" "$@" 2>&1) || fail "$(echo "$said" | grep -v '^{')
the rehearsal has failed, and no member was stopped"
}

restore() {
    # From here on, an empty directory founds no cluster.
    touch /etc/quorate/has-served
    sync /etc/quorate/has-served /etc/quorate
    aside=$(new_aside)
    contents "$data" -exec mv -t "$aside" {} +
    if ! restore_into "$data" "$@"; then
        contents "$data" -exec rm -rf {} +
        contents "$aside" -exec mv -t "$data" {} +
        rmdir "$aside"
        fail "the restore has failed, and this host has its former data. Repair the cause, and repeat the steps.
To give up instead, on each host that was restored: move the restored files out of $data, and move those of the
first .before-restore-* of this restore into it. Then run init without --restore"
    fi
    rmdir --ignore-fail-on-non-empty "$aside"
    sync -f "$data"
}

# The kubelet skips names that begin with a dot.
install_pod() {
    cp quorate.json /etc/kubernetes/manifests/.quorate.json
    chmod 600 /etc/kubernetes/manifests/.quorate.json
    mv /etc/kubernetes/manifests/.quorate.json /etc/kubernetes/manifests/quorate.json
    sync /etc/kubernetes/manifests/quorate.json /etc/kubernetes/manifests
}

finish() {
    [ -e settings ] || fail "--finish is for a move from etcd"
    check_host
    ./etcd is-stopped ||
        fail "the hook has not stopped this host's etcd: take over first. If that is done, run /etc/quorate/etcd stop"
    ./member may-stop
    if grep -q -e '^standby-' -e '^listen-takeover-urls:' /etc/quorate/quorate.yaml; then
        # A standby serves at etcd's address only after the take-over, which may-stop has checked.
        [ -n "$(./member running)" ] || fail "the member does not run, so nothing shows that it has taken over: start it, and repeat"
        install_finished
    else
        check_configuration /etc/quorate/quorate.yaml in-pod
    fi
    ./member restart
}

# Keeps all that the operator has changed, but for the addresses that the finish replaces.
install_finished() {
    next=/etc/quorate/quorate.yaml.new
    addresses=$(./settings changed-addresses /etc/quorate/quorate.yaml)
    cp -p /etc/quorate/quorate.yaml $next
    ./settings finish /etc/quorate/quorate.yaml >$next
    check_configuration $next in-pod
    # Said first, so that an interruption cannot hide it.
    [ -z "$addresses" ] || echo "you had changed these addresses, which the finish replaces: $addresses" >&2
    sync $next
    mv -b $next /etc/quorate/quorate.yaml
    sync /etc/quorate
    [ -z "$addresses" ] || fail "/etc/quorate/quorate.yaml now has the planned ones, and quorate.yaml~ has yours. The member was not restarted.
Make your change again in quorate.yaml, keep etcd's client URLs in it, and repeat"
}

if [ -e settings ] && [ -e finished.yaml ]; then
    edited=$(./settings changed finished.yaml)
    [ -z "$edited" ] || fail "finished.yaml is only a preview, so your changes to it would be ignored: $edited
Make them in quorate.yaml here, and in /etc/quorate/quorate.yaml if this host has that. Then delete finished.yaml, and repeat"
fi
if [ -e /etc/quorate/before-kubeadm/quorate.json ] && [ "$*" != --to-kubeadm ]; then
    fail "kubeadm owns this host's member now: use its commands, or move /etc/quorate aside"
fi
usage() {
    echo "usage: install.sh [--join [MEMBERS] | --start [--no-block] | --stop | --update [--no-restart] | --renew | --keep-trust |
    --is-serving | --check [SOURCE [FLAGS]] | --restore SOURCE [FLAGS] | --finish | --to-kubeadm]" >&2
    exit 2
}

check_bucket_file bucket.env
data=$(value data-dir quorate.yaml)
state=new members='' restores=''
case "$*" in
--update* | --keep-trust | --check* | --restore*) [ ! -e settings ] || fail "$1 is not for a move from etcd" ;;
esac
case "$*" in
"") ;;
--join) state=existing ;;
"--join "*) state=existing members=$2 ;;
"--restore "*)
    restores=yes
    shift
    ;;
--start | "--start --no-block")
    shift
    is_member || fail "this host has no member: run init again"
    check_host
    check_current
    systemctl is-active --quiet quorate || rm -f $restart_due
    systemctl reset-failed quorate 2>/dev/null || true
    exec systemctl enable --now "$@" quorate
    ;;
--stop)
    if is_member; then
        check_host initial-cluster-token
        # An older copy must not start it again beside its successor.
        ! is_current || remember_changes
    fi
    [ "$(systemctl show --value --property LoadState quorate)" = not-found ] || systemctl disable --now quorate
    exit
    ;;
--check | "--check "*)
    shift
    check_restore
    if [ $# != 0 ]; then
        rehearse "$@"
    fi
    exit
    ;;
--update | "--update --no-restart")
    update "${2:-}"
    exit
    ;;
--is-serving)
    systemctl is-active --quiet quorate || fail "$not_serving"
    exit
    ;;
--keep-trust)
    check_host
    check_current
    install_own_certificate
    sync /etc/quorate
    # The member looks at its files once a second.
    exec sleep 2
    ;;
--renew)
    check_host
    check_current
    install_certificates
    check_configuration /etc/quorate/quorate.yaml
    exit
    ;;
--finish)
    finish
    exit
    ;;
--to-kubeadm)
    [ -e to-kubeadm ] || fail "--to-kubeadm is for a move from kubeadm's static pods"
    exec ./to-kubeadm
    ;;
*) usage ;;
esac
if [ -n "$restores" ]; then
    check_restore
    case $(systemctl is-active quorate) in active | activating | deactivating) fail "the member runs: stop all members first" ;; esac
elif [ -n "$members" ] && is_joining; then
    check_host
    echo "the member runs already, and waits to be added" >&2
    exit
else
    # A new disk that is mounted there has lost+found.
    for directory in /var/lib/quorate "$data"; do
        [ -z "$(ls -A --ignore=lost+found "$directory" 2>/dev/null)" ] ||
            fail "$directory holds data, which may need the keys in /etc/quorate: move both aside first"
    done
    if [ -e /etc/quorate/has-served ] && [ "$state" = new ]; then
        fail "this host has been a member: give --join to replace that member, or move /etc/quorate aside"
    fi
fi
if [ ! -e settings ] && [ -z "$restores" ] && is_member; then
    check_host
    check_unedited
fi
is_new=$(is_member || echo new)
install_package
if [ ! -x /usr/bin/quorate ] && [ ! -e quorate.json ]; then
    fail "$no_program"
fi

# The package's example has no token, and may be replaced.
if [ -e settings ] && is_member; then
    differing=$(./settings compare /etc/quorate/quorate.yaml quorate.yaml)
    [ -z "$differing" ] || fail "/etc/quorate/quorate.yaml differs from quorate.yaml here, which would replace it: $differing
Copy your changes into quorate.yaml here, or move that file aside, and repeat"
    [ ! -e /etc/quorate/backup.pub ] || cmp -s backup.pub /etc/quorate/backup.pub ||
        fail "/etc/quorate/backup.pub differs from backup.pub here: copy the key that the cluster uses over the other, and repeat"
fi

install -d -m 755 /etc/quorate
configuration=quorate.yaml
if [ -e etcd ] && { [ "$state" = new ] || ! ./etcd is-stopped; }; then
    ./etcd install
    install -m 755 etcd /etc/quorate/
elif [ -e etcd ]; then
    echo "this host has no etcd, so the member joins as after the move, at etcd's addresses"
    addresses=$(./settings changed-addresses quorate.yaml)
    [ -z "$addresses" ] ||
        fail "the finish replaces $addresses: undo your change in quorate.yaml here, and make it in /etc/quorate/quorate.yaml afterwards"
    configuration=/etc/quorate/quorate.yaml.new
    ./settings finish quorate.yaml >$configuration
fi
install -b -m 644 backup.pub /etc/quorate/
install -b -m 644 $configuration /etc/quorate/quorate.yaml
rm -f /etc/quorate/quorate.yaml.new
sed -i "s/^initial-cluster-state: .*/initial-cluster-state: $state/" /etc/quorate/quorate.yaml
[ -z "$members" ] || sed -i "s|^initial-cluster: .*|initial-cluster: \"$members\"|" /etc/quorate/quorate.yaml
if [ -e quorate.json ]; then
    install -d -m 700 /var/lib/quorate
    install_certificates
    check_configuration /etc/quorate/quorate.yaml
    install_pod
    exit
fi

getent group quorate >/dev/null || groupadd --system quorate
getent passwd quorate >/dev/null ||
    useradd --system --gid quorate --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate

remember quorate.yaml
remember backup.pub
if [ -e signing.key ]; then
    put 640 signing.key
    put 644 signing.crt
    put 644 root.pub
fi
install_bucket_file
install_unit
prepare_share "$is_new"
install_certificates
if [ -e copy-keys ]; then
    install -m 644 quorate-keys.path quorate-keys.service /etc/systemd/system/
    systemctl enable --now quorate-keys.path
fi
check_configuration /etc/quorate/quorate.yaml
[ -z "$restores" ] || restore "$@"
