# shellcheck shell=bash
# A cluster of three agents with an engine each, as processes that can be killed one by one.
# Sourced by clients/run.sh, which sets work and usher.
# shellcheck disable=SC2154

agents=() engines=() doors=() ports=() engine_ports=() agent_flags=() cluster='' clusters=0

# start_cluster SCHEME FLAG... starts the nodes n1 to n3. Unless $engine is "builtin", the function engine_$engine
# starts the engine of node N on the port engine_ports[N].
start_cluster() {
  local scheme=$1 n free
  shift
  clusters=$((clusters + 1))
  cluster=$work/c$clusters
  agent_flags=("$@")
  mkdir "$cluster"
  mapfile -t free < <("$work/clients" ports 9)
  for n in 1 2 3; do
    ports[n]=${free[n - 1]}
    doors[n]=127.0.0.1:${free[n + 2]}
    engine_ports[n]=${free[n + 5]}
  done
  "$usher" init --data-dir "$cluster/n1" --name n1 --bind "127.0.0.1:${ports[1]}" --advertise "127.0.0.1:${ports[1]}" >"$cluster/init.txt"
  grep -o 'ushj_[a-z0-9_]*' "$cluster/init.txt" >"$cluster/token"
  for n in 1 2 3; do
    start_engine "$n"
    start_agent "$n"
  done
  wait_healthy
  on 1 setting set door.show_node true >/dev/null # adds X-Usher-Node to responses
  wait_shown "$scheme://${doors[3]}/"
}

# wait_shown URL waits until the door at URL applies door.show_node.
wait_shown() {
  local until=$((SECONDS + 30))
  until curl -sk -m 5 -o /dev/null -D "$cluster/head" "$1" && grep -qi '^x-usher-node' "$cluster/head"; do
    if [ "$SECONDS" -ge "$until" ]; then
      printf 'clients/run.sh: after 30 s %s does not name the node; response headers:\n%s\n' "$1" "$(cat "$cluster/head")" >&2
      exit 1
    fi
    sleep 0.1
  done
}

start_engine() {
  local n=$1
  [ "$engine" != builtin ] || return 0
  "engine_$engine" "$n" "${engine_ports[n]}" >"$cluster/engine$n.log" 2>&1 &
  engines[n]=$!
}

start_agent() {
  local n=$1 url=builtin join=()
  [ "$engine" = builtin ] || url=$engine=http://127.0.0.1:${engine_ports[n]}
  [ "$engine" != grpc ] || url=${url/http:/h2c:}
  [ "$n" = 1 ] || join=(--join "127.0.0.1:${ports[1]}" --join-token-file "$cluster/token")
  "$usher" agent --data-dir "$cluster/n$n" --name "n$n" --engine "$url" \
    --bind "127.0.0.1:${ports[n]}" --advertise "127.0.0.1:${ports[n]}" --door "${doors[n]}" \
    --api off --socket "$cluster/n$n.sock" "${join[@]}" "${agent_flags[@]}" >>"$cluster/n$n.log" 2>&1 &
  agents[n]=$!
}

# on NODE COMMAND... runs an usher command against that node.
on() { USHER_ADDRESS=unix:$cluster/n$1.sock "$usher" "${@:2}"; }

# wait_healthy waits until every node sees three live nodes and three healthy engines.
wait_healthy() {
  local n until=$((SECONDS + 90)) said
  for n in 1 2 3; do
    until said=$(on "$n" status 2>&1) && [[ $said == *"3 of 3 alive"* && $said == *"3 of 3 healthy"* ]]; do
      if [ "$SECONDS" -ge "$until" ]; then
        printf 'clients/run.sh: the cluster is not healthy after 90 s; n%s says:\n%s\n' "$n" "$said" >&2
        tail -n 5 "$cluster"/*.log >&2
        exit 1
      fi
      sleep 0.2
    done
  done
}

# end SIGNAL PID signals the process and waits for it to exit.
end() {
  kill "-$1" "$2" 2>/dev/null || true
  wait "$2" 2>/dev/null || true
}

kill_agent() {
  end KILL "${agents[$1]}"
  unset "agents[$1]"
}

kill_engine() {
  end KILL "${engines[$1]}"
  unset "engines[$1]"
}

stop_cluster() {
  local pid
  for pid in "${agents[@]}"; do end KILL "$pid"; done
  for pid in "${engines[@]}"; do end TERM "$pid"; done
  agents=() engines=()
}

finish() {
  close_browser
  stop_cluster
  rm -rf "$work"
}

# number_of NODE-NAME prints the node's number: 2 for n2.
number_of() { printf '%s' "${1#n}"; }
