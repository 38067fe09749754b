#!/usr/bin/env bash
# Shows without sunder that a RabbitMQ 4.1.3 node with an empty disk can try to join its cluster forever, without a pause:
#
#   micromamba create -p $PWD/rabbitmq-4.1.3 -c conda-forge rabbitmq-server=4.1.3
#   ./rabbitmq_join_alone.sh $PWD/rabbitmq-4.1.3
set -euo pipefail

export PATH="$1/bin:$PATH" HOME
HOME=$(mktemp -d)
cd "$HOME"
export RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 ERL_EPMD_ADDRESS=127.0.0.1 ERL_EPMD_PORT=25674
export RABBITMQ_CONFIG_FILE="$HOME/rabbitmq.conf" RABBITMQ_LOGS=-
(umask 077 && echo secret >.erlang.cookie)
cat >rabbitmq.conf <<END
cluster_partition_handling = pause_minority
cluster_formation.classic_config.nodes.1 = a@localhost
cluster_formation.classic_config.nodes.2 = b@localhost
cluster_formation.classic_config.nodes.3 = c@localhost
END

declare -A ports=([a]=25681 [b]=25682 [c]=25683) groups
start() {
  RABBITMQ_NODENAME=$1@localhost RABBITMQ_NODE_PORT=${ports[$1]} RABBITMQ_MNESIA_BASE="$HOME/$1" RABBITMQ_PID_FILE="$HOME/$1.pid" \
    setsid rabbitmq-server >"$1.log" 2>&1 &
  groups[$1]=$!
  disown
}
trap 'for group in "${groups[@]}"; do kill -9 -- "-$group" 2>/dev/null || true; done; sleep 1; epmd -kill >/dev/null; rm -rf "$HOME"' EXIT

start a
sleep 3 # A new node joins the member that has run longest. This must be `a`.
start b
start c
for node in a b c; do until grep -q "startup complete" $node.log; do sleep 0.5; done; done

echo "c loses its connections for a moment:"
rabbitmqctl -n c@localhost eval '[erlang:disconnect_node(Node) || Node <- [a@localhost, b@localhost]].' >/dev/null
sleep 3
grep "inconsistent_database" a.log

echo "b dies, and starts again with an empty disk:"
kill -9 -- "-${groups[b]}"
rm -rf b
start b
until grep -q "disagrees" b.log; do sleep 0.5; done
sleep 15
grep "disagrees" b.log | tail -n 1
echo "b tried to join $(grep -c "disagrees" b.log) times in 15 seconds, and $(grep -q "startup complete" b.log && echo "started" || echo "did not start")."
