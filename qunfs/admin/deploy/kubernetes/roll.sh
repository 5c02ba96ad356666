#!/bin/sh
# This restarts the servers one at a time with what was applied last, and with their present Secrets.
# It stops at the first server that does not come back.  It needs kubectl 1.31 or later.  Run it with: sh roll.sh
set -eu
server=0
for name in @NAMES@; do
    kubectl exec "$name-0" -c server -- qunfs upgrade /cluster --wait
    kubectl delete pod "$name-0"
    kubectl wait "pod/$name-0" --for=create --timeout=10m
    kubectl wait "pod/$name-0" --for=condition=Ready --timeout=10m
    kubectl exec "$name-0" -c server -- qunfs upgrade /cluster --wait --server "$server"
    server=$((server + 1))
done
