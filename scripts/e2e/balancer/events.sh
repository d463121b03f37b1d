# shellcheck shell=bash disable=SC2154 # run.sh sets the variables
# The parts "events", "silences" and "hangs" of run.sh. The application pair has plain servers at 10.0.0.11 and 10.0.0.12, which named reaches by
# their names, and single has one at 10.0.0.13. The servers of busy are at 10.0.0.21 and 10.0.0.22.

events() { "$work/frameworks/bin/python" "$here/events.py" "$1" "$work/counts" "${@:2}"; }

start_plain_servers() {
  local host
  for host in 11 12 13; do
    guest 3 ip address add "10.0.0.$host/24" dev eth0
    start_plain_server "$host"
  done
  for host in 21 22; do
    guest 3 ip address add "10.0.0.$host/24" dev eth0
    serve python /root/busy.py "10.0.0.$host"
  done
}

start_plain_server() { guest 3 systemd-run --quiet --collect --unit "plain-$1" "$frameworks/bin/python" /root/server.py "10.0.0.$1"; }

restart_server() {
  guest 3 systemctl stop "plain-$1"
  sleep 2
  start_plain_server "$1"
}

# crash_server sends one request that ends the server of its user. The restart takes longer than usher waits for one.
crash_server() {
  local host ask=(guest 3 curl --silent --max-time 30 --output /dev/null --cookie /run/jar --cookie-jar /run/jar --header 'Host: pair.example.com')
  "${ask[@]}" http://10.0.0.100:8080/
  "${ask[@]}" http://10.0.0.100:8080/crash
  sleep 8
  for host in 11 12; do guest 3 systemctl is-active --quiet "plain-$host" || start_plain_server "$host"; done
}

# silence_server HOST outlasts the 25 seconds after which usher moves a silent server's users.
silence_server() {
  guest 3 ip address delete "10.0.0.$1/24" dev eth0
  sleep 35
  guest 3 ip address add "10.0.0.$1/24" dev eth0
}

fail_health() {
  local files=("${@/#//run/ill-10.0.0.}")
  guest 3 touch "${files[@]}"
  sleep 15
  guest 3 rm "${files[@]}"
}

# set_state BALANCER drain|ready changes the state of the pair's first server.
set_state() {
  local n
  case $1,$2 in
    usher,drain) guest 1 usher node drain --engine pair --detach ;;
    usher,ready) guest 1 usher node activate --engine pair ;;
    *) for n in 1 2; do echo "set server pair/a state $2" >"/dev/tcp/10.0.0.$n/9999"; done ;;
  esac
}

# measure BALANCER EVENT APPLICATION COMMAND... runs the command while users work.
measure() {
  step "$1: $2"
  coproc USERS { events count "$1" "$2" "$3"; }
  local pid=$USERS_PID stop=${USERS[1]}
  read -r -u "${USERS[0]}" _ || fail "the users could not begin"

  expect "the event happens" "${@:4}"
  sleep 8 # Both balancers need up to six seconds to react.

  echo >&"$stop"
  wait "$pid" || fail "the users could not finish"
  tail -n 1 "$work/counts"
}

stop_node() {
  measure "$1" "the $3 node stops" pair guest "$2" systemctl stop "$1"
  guest "$2" systemctl start "$1"
  start_keepalived "$2"
}

run_events() {
  stop_node "$1" $((3 - $(holder))) passive
  stop_node "$1" "$(holder)" active
  stop_node "$1" $((3 - $(holder))) 'other passive' # One node may own both servers, so each must be the passive one once.
  measure "$1" 'the only server restarts' single restart_server 13
  measure "$1" 'one server restarts' pair restart_server 11
  measure "$1" 'a request crashes its server' pair crash_server
  measure "$1" 'one server falls silent' pair silence_server 11
  measure "$1" 'one health page fails' pair fail_health 11
  measure "$1" 'all health pages fail' pair fail_health 11 12 13
  measure "$1" 'one server is drained' pair set_state "$1" drain
  set_state "$1" ready
}

# freeze_and_switch_off HOST returns so that measure ends a minute after the loss of the machine.
freeze_and_switch_off() {
  guest 3 systemctl kill --signal STOP "plain-$1"
  sleep 8
  guest 3 ip address delete "10.0.0.$1/24" dev eth0
  sleep 52
}

# lose_name NAME outlasts the time after which usher takes the server for dead.
lose_name() {
  local n
  for n in 1 2; do guest "$n" sed -i "s/ $1\$/ lost-$1/" /etc/hosts; done
  sleep 45
  for n in 1 2; do guest "$n" sed -i "s/ lost-/ /" /etc/hosts; done
}

run_silences() {
  measure "$1" 'one name stops resolving' named lose_name server-a

  step "$1: one server computes"
  expect "the users finish" events compute "$1" 'one server computes'
  tail -n 1 "$work/counts"

  measure "$1" 'one freezes and loses power' pair freeze_and_switch_off 11
  guest 3 systemctl kill --signal CONT plain-11
  guest 3 ip address add 10.0.0.11/24 dev eth0
}

add_gunicorns() {
  local name port=8001
  for name in busy named; do
    expect "$name makes room, because a node has at most 16 engines" guest 1 usher application remove --yes "$name"
  done
  for name in deadlock lock slow routed; do
    expect "the Gunicorns of $name are added" guest 1 usher application add "$name" --host "$name.example.com" \
      --setting door.head_timeout=1m --engine "http://10.0.0.3:$port" --engine "http://10.0.0.3:$((port + 1))"
    port=$((port + 2))
  done
}

# run_hangs BALANCER starts new Gunicorns, because it leaves two deadlocked. Their threads keep the workers' own timeout from ending that.
run_hangs() {
  local port
  for port in {8001..8008}; do
    guest 3 systemd-run --quiet --collect --unit "gunicorn-$port" --property KillSignal=KILL \
      gunicorn --chdir /root --threads 16 --bind "10.0.0.3:$port" hung
  done
  for port in {8001..8008}; do expect "Gunicorn on port $port responds" soon responds "10.0.0.3:$port"; done
  [ "$1" != usher ] || add_gunicorns
  sleep 8 # Both balancers need up to six seconds to react.

  step "$1: Gunicorn deadlocks, computes and is slow"
  "$work/browsers" "$1" "$work/profile-$1" | tee -a "$work/counts"
  guest 3 systemctl stop 'gunicorn-*'
}
