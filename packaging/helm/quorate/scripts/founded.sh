# shellcheck shell=sh
# Ends once there is a cluster. A pod that starts later joins it, and needs no leave to found one.

trap 'exit 1' TERM

until read_members; do
    say "waiting for a majority"
    sleep 1
done
