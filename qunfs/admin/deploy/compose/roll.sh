#!/bin/sh
# This restarts the servers one at a time with the image in compose.yaml and the present cluster.toml, and then upkeep.
# It stops at the first server that does not come back.  Run it with: sh roll.sh
set -eu
file=$(dirname "$0")/compose.yaml
for server in @SERVERS@; do
    docker compose -f "$file" exec -T "server-$server" qunfs upgrade /cluster --wait
    docker compose -f "$file" up -d --no-deps --force-recreate "server-$server"
    docker compose -f "$file" exec -T "server-$server" qunfs upgrade /cluster --wait --server "$server"
done
if grep -q '^  upkeep:' "$file"; then
    docker compose -f "$file" up -d --no-deps --force-recreate upkeep
fi
