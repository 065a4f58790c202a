#!/bin/bash
# Usage: write.sh QUORATE. Writes this fixture: the record of one description, with its key.
set -eu
quorate=$(realpath "$1"); fixture=$(dirname "$(realpath "$0")"); home=$(mktemp -d); cd "$home"
"$quorate" init prod --in-place --hosts a=127.0.0.1:27390 --clients app=/app/ --backup-to "$home/saved" >/dev/null
"$quorate" server --config-file prod/hosts/a/quorate.yaml 2>log & server=$!
trap 'kill $server; wait; rm -r "$home"' EXIT
# shellcheck source=/dev/null
. prod/ctl.env
until "$quorate" ctl apply prod/description.yaml; do kill -0 $server; sleep 0.2; done
rm -rf "$fixture/repository"; mkdir "$fixture/repository"
cp -r saved/descriptions "$fixture/repository"
cp prod/description.yaml prod/backup.key "$fixture"
