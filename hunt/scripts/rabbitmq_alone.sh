#!/usr/bin/env bash
# Shows without sunder that RabbitMQ 4.1.3 does not start if its file `feature_flags` is empty:
#
#   micromamba create -p $PWD/rabbitmq-4.1.3 -c conda-forge rabbitmq-server=4.1.3
#   ./rabbitmq_alone.sh $PWD/rabbitmq-4.1.3
set -euo pipefail

export PATH="$1/bin:$PATH" HOME
HOME=$(mktemp -d)
export RABBITMQ_NODENAME=rabbit@localhost RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 RABBITMQ_NODE_PORT=25673 ERL_EPMD_ADDRESS=127.0.0.1 ERL_EPMD_PORT=25674
export RABBITMQ_MNESIA_BASE="$HOME" RABBITMQ_LOGS=- RABBITMQ_PID_FILE="$HOME/pid"

setsid rabbitmq-server >"$HOME/first.log" 2>&1 &
group=$!
trap 'kill -9 -- -$group 2>/dev/null || true; epmd -kill >/dev/null; rm -rf "$HOME"' EXIT
until grep -q "startup complete" "$HOME/first.log"; do sleep 0.5; done
kill -9 -- -$group

# A power loss also empties the file, if the system has not yet written the file's content to the disk.
truncate --size 0 "$HOME"/*feature_flags
timeout 60 rabbitmq-server 2>&1 | grep -m 1 -A 8 "BOOT FAILED"
