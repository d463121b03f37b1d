#!/usr/bin/env bash
# Checks the setup of docs/serve/from-nginx-or-haproxy.md on Debian machines with systemd: two nodes with keepalived, and servers on a third
# machine. Two HAProxys are the control, or nginx. It needs root, debootstrap, micromamba, OpenSSL, Chromium and a cgroup2 mount.
#
#   ./scripts/e2e/balancer/run.sh [nginx|restarts|power|events|silences|hangs]...    all by default; USHER_BINARY may name the binary
#
# nginx: any host, a library's files, an engine's prefix, a token as a password and a self-signed certificate give what nginx gives.
# restarts: Gunicorn restarts gracefully while requests queue for seconds, and none may fail.
# power: the nodes lose power in turn, and every user of Shiny and Jupyter must return to their server and kernel.
# events: nodes and servers stop, restart, crash, fail and drain, and users must lose no more with usher than with HAProxy.
# silences: servers accept no connection for different reasons, and only the one whose machine is gone may lose its connections.
# hangs: Chromium's users reload while Gunicorn deadlocks, computes or is slow, and only a deadlock may move them.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/machines.sh
. "$(dirname "$0")/../../kit/machines.sh"
# shellcheck source=scripts/e2e/balancer/events.sh
. "$(dirname "$0")/events.sh"
# shellcheck source=scripts/e2e/balancer/nginx.sh
. "$(dirname "$0")/nginx.sh"
cd "$(dirname "$0")/../../.."

here=scripts/e2e/balancer
debian_name=balancer-nginx debian_packages=systemd,keepalived,haproxy,nginx,curl,wget,gunicorn

show_logs() { for n in "${!init[@]}"; do guest "$n" journalctl --no-pager -o cat -n 25; done; }
users() { "$work/frameworks/bin/python" "$here/users.py" "$1" "$work/users" "${@:2}"; }
responds() { guest 3 curl --silent --fail --max-time 5 --output /dev/null "http://$1"; }
holder() { for n in 1 2; do if says 10.0.0.100/ "$n" ip address; then echo "$n"; fi; done; }
has_one_holder() { [[ $(holder) == [12] ]]; }
serve() { guest 3 systemd-run --quiet --setenv=HOME=/root --setenv="PATH=$frameworks/bin:/usr/bin" "$frameworks/bin/$1" "${@:2}"; }

start_servers() {
  local port
  for port in 3838 3839; do serve Rscript -e "shiny::runApp('/root/app.R', host = '10.0.0.3', port = $port)"; done
  for port in 8888 8889; do
    serve python -m jupyter_server --allow-root --ip=10.0.0.3 --port="$port" --IdentityProvider.token= \
      --ServerApp.allow_remote_access=True --ServerApp.disable_check_xsrf=True
  done
  start_plain_servers
  for port in 3838 3839 8888 8889; do expect "the server on port $port responds" retry 180 responds "10.0.0.3:$port"; done
}

set_up_usher() {
  local n
  for n in 1 2; do expect "usher installs" guest "$n" /root/install.sh /root/binary; done
  expect "usher init" guest 1 usher init --start
  guest 1 usher join-token create --quiet >"$work/n2/root/token"
  expect "n2 joins" guest 2 usher join --start --join-token-file /root/token 10.0.0.1
  expect "both nodes vote" soon says '"voters": 2' 1 usher status --output json
  expect "Shiny is added" guest 1 usher application add shiny --host shiny.example.com --preset shiny \
    --engine http://10.0.0.3:3838 --engine http://10.0.0.3:3839
  expect "Jupyter is added" guest 1 usher application add jupyter --host jupyter.example.com --preset jupyter \
    --engine http://10.0.0.3:8888 --engine http://10.0.0.3:8889
  expect "the pair of plain servers is added" guest 1 usher application add pair --host pair.example.com \
    --setting 'engine.health_probe=/health 200' --engine http://10.0.0.11 --engine http://10.0.0.12
  expect "the single one is added" guest 1 usher application add single --host single.example.com \
    --setting 'engine.health_probe=/health 200' --engine http://10.0.0.13
  expect "the pair is added by name" guest 1 usher application add named --host named.example.com \
    --setting 'engine.health_probe=/health 200' --engine http://server-a --engine http://server-b
  expect "the servers with one thread are added" guest 1 usher application add busy --host busy.example.com \
    --engine http://10.0.0.21 --engine http://10.0.0.22
  expect "a stopping door waits for keepalived" guest 1 usher setting set door.shutdown_delay 6s
}

set_up_haproxy() { for n in 1 2; do expect "HAProxy starts" guest "$n" systemctl enable --now haproxy; done; }

# start_keepalived NODE is not left to the boot, because a machine gets its interface only after systemd has started.
start_keepalived() {
  expect "n$1 serves" soon responds "10.0.0.$1:8080/usher/status?door"
  guest "$1" systemctl restart keepalived
  expect "n$1 can take the address" soon says 'Entering BACKUP STATE$' "$1" journalctl --unit keepalived \
    "_SYSTEMD_INVOCATION_ID=$(guest "$1" systemctl show --value --property InvocationID keepalived)"
  expect "one node has the address" soon has_one_holder
}

# power_cut BALANCER NODE ROLE removes the interface before it kills the machine, whose kernel would otherwise close the connections.
power_cut() {
  step "$1: power cut at n$2"
  [ "$1" != usher ] || guest "$2" usher engine list
  expect "every user returns" users return sh -c "nsenter --target ${init[$2]} --net ip link delete eth0 && kill -KILL ${outer[$2]}"
  echo "$1, n$2 $3: $(grep ^all "$work/said")" | tee -a "$work/results"
  wait "${outer[$2]}" 2>/dev/null || true
  power_on "$2"
  start_keepalived "$2"
}

run_power() {
  expect "users arrive" users arrive
  power_cut "$1" $((3 - $(holder))) 'without the address'
  for _ in 1 2; do power_cut "$1" "$(holder)" 'with the address'; done
}

inside() {
  local n balancer part
  trap 'power_off_all 2>/dev/null' EXIT
  create_machines
  start_servers
  touch "$work/results"
  [ $# != 0 ] || set -- nginx restarts events silences hangs power

  for balancer in usher haproxy; do
    "set_up_$balancer"
    for n in 1 2; do start_keepalived "$n"; done
    for part in "$@"; do "run_$part" "$balancer"; done
    for n in 1 2; do expect "$balancer stops" guest "$n" systemctl disable --now keepalived "$balancer"; done
  done

  cat "$work/results"
  [ ! -e "$work/counts" ] || events compare
}

main() {
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  make_image "$here/app.R" "$here/server.py" "$here/busy.py" "$here/hung.py" "$here/mirror.py"
  CGO_ENABLED=0 go build -trimpath -o "$work/browsers" "./$here"
  cp docs/examples/keepalived.conf "$work/image/etc/keepalived"
  cp "$here/haproxy.cfg" "$work/image/etc/haproxy"
  cp "$here/nginx.conf" "$work/image/etc/nginx"
  echo 'hosts: files' >"$work/image/etc/nsswitch.conf" # A missing name then fails as it does with a working name server.
  printf '%s\n' '127.0.0.1 localhost' '10.0.0.11 server-a' '10.0.0.12 server-b' >"$work/image/etc/hosts"
  rm "$work"/image/etc/systemd/system/multi-user.target.wants/{haproxy,keepalived,nginx}.service
  unshare --net --mount "$self" --inside "$work" "$@"
}

case ${1:-} in
  -h | --help) help ;;
  --boot) boot "$2" "$3" ;;
  --inside) work=$2 && inside "${@:3}" ;;
  '' | nginx | restarts | power | events | silences | hangs) main "$@" ;;
  *) usage_error "there is no part $1" ;;
esac
