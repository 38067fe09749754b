# Shell functions for a user whose containers db1 and db2 run server.py.

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
  local deadline=$((SECONDS + $1))
  until "${@:2}" &>/dev/null; do
    ((SECONDS < deadline)) || { echo "'${*:2}' keeps failing" && docker ps --all && tail sunder.log && return 1; }
    sleep 0.05
  done
}

start_containers() {
  docker network create pair
  mkdir needed
  for name in db1 db2; do
    docker run --detach --name $name --network pair --mount "type=bind,src=$PWD/needed,dst=/needed" \
      --entrypoint python3 sunder-node -c "$(cat server.py)"
  done
}

remove_containers() {
  docker rm --force db1 db2
  sunder reap
  docker network rm pair
}

# kill_sunder_when COMMAND...: runs the faults of faults.yaml, and kills sunder as soon as each command has succeeded.
kill_sunder_when() {
  sunder run --client client.py --containers db1,db2 --faults faults.yaml --time 300s --rate 5 &>sunder.log &
  local pid=$! status=0
  for each in "$@"; do within 150 $each || { status=1 && break; }; done
  kill -9 $pid
  return $status
}

state_is() { [ "$(docker inspect --format '{{.State.Status}}' db1)" = "$1" ]; }
is_stopping() { docker logs db1 | grep -q stopping; }
reaches() { docker exec "$1" python3 -c "import socket; socket.create_connection(('$2', 8000), 2)"; }
has_rules() {
  docker run --rm --network "container:$1" --cap-add NET_ADMIN --entrypoint sh sunder-node \
    -c 'iptables-legacy -S; iptables-nft -S' 2>&1 | grep -q "${2:-SUNDER}"
}
is_cut_off() { has_rules db2 DROP && ! reaches db1 db2; }
is_guarded() { docker ps --quiet --filter name=sunder-guard | grep -q .; }
is_left_alone() { ! is_guarded; }
is_healthy() { state_is running && reaches db1 db2 && reaches db2 db1 && ! has_rules db1 && ! has_rules db2; }
