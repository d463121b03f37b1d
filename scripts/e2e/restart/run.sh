#!/usr/bin/env bash
# Follows docs/operate/upgrade.md on three Debian machines with systemd, while users work through HAProxy and a task runs: an upgrade
# from 0.12.0 with one command, a total deadline, needrestart, a broken node, and a reboot of each node. It needs root,
# debootstrap and a cgroup2 mount.
#
#   ./scripts/e2e/restart/run.sh                   with a package built from the last commit
#   ./scripts/e2e/restart/run.sh PACKAGE BINARY    with this package, and this binary of 0.12.0
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/machines.sh
. "$(dirname "$0")/../../kit/machines.sh"
cd "$(dirname "$0")/../../.."

release=b73e5aa # 0.12.0, the newest release

show_logs() { for n in "${!init[@]}"; do guest "$n" journalctl --no-pager -o cat -n 10; done; tail -n 20 "$work/failures"; }
pids() { guest "$1" systemctl show --value --property MainPID usher usher-apps | xargs; }
active_nodes() { [ "$(guest 1 usher node list | grep -c 'alive  *active')" = 3 ]; }

# server prints a program that responds to /stream endlessly, and to everything else at once.
server() {
  cat <<'PERL'
use IO::Socket::INET;
$SIG{CHLD} = "IGNORE";
$server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:$ARGV[0]", Listen => 99, ReuseAddr => 1) or die;
while (1) {
  $c = $server->accept or next;
  unless (fork) {
    sysread $c, $_, 65536;
    if (m{^GET /stream}) { print $c "HTTP/1.0 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"; sleep 1 while print $c "data: x\n\n" }
    print $c "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\nContent-Length: 3\r\n\r\nok\n";
    exit;
  }
  close $c;
}
PERL
}

# repack NAME VERSION turns the unpacked package into $work/image/root/NAME.deb.
repack() {
  sed -i "s/^Version:.*/Version: $2/" "$work/package/DEBIAN/control"
  dpkg-deb -Znone --build "$work/package" "$work/image/root/$1.deb" >/dev/null
}

make_image() {
  local root=$work/image
  copy_debian restart systemd,needrestart "$root"
  dpkg-deb --raw-extract "$1" "$work/package"
  repack next 2
  install "$2" "$work/package/usr/bin/usher"
  rm -r "$work/package/etc" "$work/package/DEBIAN/conffiles"
  repack old 1
  server >"$root/root/wiki.pl"
  printf '[Service]\nExecStart=perl /root/wiki.pl 3000\n[Install]\nWantedBy=multi-user.target\n' >"$root/etc/systemd/system/wiki.service"
  mkdir "$root/root/hello"
  server >"$root/root/hello/app.pl"
  echo 'keep: 1' >"$root/root/hello/usher-app.yaml"
  echo 'kinds: {script: {file: app.pl, command: "perl {file} {port}"}}' >"$root/etc/usher-apps.yaml"
  printf '#!/bin/sh\nsleep 30\n' | install /dev/stdin "$root/usr/local/bin/slow"
  truncate --size 0 "$root"/etc/{machine-id,resolv.conf}
}

create_cluster() {
  local n
  for n in 1 2 3; do
    cp -a "$work/image" "$work/n$n"
    echo "n$n" >"$work/n$n/etc/hostname"
    power_on "$n"
    expect "the release installs" guest "$n" sh -c 'dpkg -i /root/old.deb && systemctl enable --now wiki'
    echo 'programs: [slow=/usr/local/bin/slow]' >>"$work/n$n/etc/usher/usher.yaml"
  done
  expect "usher init" guest 1 usher init --start --apps
  for n in 2 3; do
    guest 1 usher join-token create --quiet >"$work/n$n/root/token"
    expect "n$n joins" guest "$n" usher join --start --apps --join-token-file /root/token 10.0.0.1
  done
  expect "an app is deployed" guest 1 usher app deploy /root/hello --host apps --yes
  expect "an application is added" guest 1 usher application add wiki --host wiki --engine http://127.0.0.1:3000
  expect "there are three voters" soon says '"voters": 3' 1 usher status --output json
}

start_balancer() {
  cat >"$work/haproxy.cfg" <<'CONFIG'
listen usher
  mode http
  bind 10.0.0.254:80
  timeout connect 5s
  timeout client 1m
  timeout server 1m
  option httpchk GET /usher/status?drain
  default-server check
  server n1 10.0.0.1:8080
  server n2 10.0.0.2:8080
  server n3 10.0.0.3:8080
CONFIG
  find_haproxy
  LD_LIBRARY_PATH=${libraries:-} "$found" -db -f "$work/haproxy.cfg" >"$work/haproxy.log" 2>&1 &
  helpers+=($!)
  expect "the application responds" soon curl -sf -H 'Host: wiki' http://10.0.0.254/
  expect "the app responds" soon curl -sf -H 'Host: apps' http://10.0.0.254/hello/
}

# user HOST PATH sends requests until $work/stop exists, and begins a new session after every 20.
user() {
  local jar=$work/jar-$BASHPID count=0 status
  until [ -e "$work/stop" ]; do
    if ((++count % 20 == 0)); then rm -f "$jar"; fi
    status=$(curl -s -m 50 -o /dev/null -w '%{http_code} %header{x-usher-error}' -b "$jar" -c "$jar" -H "Host: $1" "http://10.0.0.254$2") || true
    echo >>"$work/requests"
    [ "$status" = '200 ' ] || echo "$(date +%T) $1$2: $status" >>"$work/failures"
    sleep 0.3
  done
}

# with_users NAME FUNCTION calls the function while users work and the task NAME runs.
with_users() {
  local users=()
  step "$1"
  rm -f "$work/stop"
  truncate --size 0 "$work"/{requests,failures}
  for _ in 1 2; do
    user wiki / &
    users+=($!)
    user apps /hello/ &
    users+=($!)
  done
  expect "a task starts on n2" guest 1 sh -c "usher node set n2 --tags batch && usher task add $1 --program slow --every 24h --tag batch &&
    usher task run $1"
  "$2"
  expect "all nodes are active" soon active_nodes
  touch "$work/stop"
  wait "${users[@]}"
  expect "none of $(wc -l <"$work/requests") requests has failed" test ! -s "$work/failures"
  guest 1 usher task history "$1" --output json >"$work/history"
  expect "the task has succeeded once" test "$(grep -c '"state": "succeeded"\|"attempt": 1,' "$work/history")/$(grep -c '"state"' "$work/history")" = 2/1
}

one_command() {
  local n before
  before=$(pids 2)
  for n in 1 2 3; do expect "n$n gets the package" guest "$n" dpkg -i /root/next.deb; done
  expect "the status says that a restart is due" soon says 'usher node restart --all' 3 usher status
  expect "n3 becomes central, so that n1 restarts first" guest 1 usher central move n3
  curl -sN -o /dev/null -H 'Host: wiki' http://10.0.0.1:8080/stream &
  helpers+=($!)
  expect "an interrupted command says what to do" says 'continue with usher node restart n2' 1 timeout -s INT 5 usher node restart --all --yes --deadline 15s
  expect "usher node restart --all" guest 1 usher node restart --all --yes --total 5m --deadline 15s
  grep 'disconnected' "$work/said"
  expect "it reports the open page" grep -q '3 nodes restarted; 1 open page' <<<"$(cat "$work/said")"
  for n in $before; do expect "the process $n is gone" fails grep -qw "$n" <(pids 2); done
  expect "the warning ends" retry 90 fails says 'restart --all' 1 usher status
}

# Without --total, each node would wait half an hour for its page. The timeout only guards against that.
total_deadline() {
  local n
  step total deadline
  for n in 1 2 3; do
    # Like a browser, the client reconnects, so every door has an open page when its turn comes.
    curl -sN --retry 999 --retry-delay 1 --retry-all-errors -o "$work/stream-$n" -H 'Host: wiki' "http://10.0.0.$n:8080/stream" &
    helpers+=($!)
    expect "a page is open at n$n" soon test -s "$work/stream-$n"
  done
  expect "--total alone ends the wait" guest 1 timeout 10m usher node restart --all --yes --total 45s
  cp "$work/said" "$work/total"
  grep 'warning\|disconnected' "$work/total"
  expect "it announces the pages" grep -q 'may end 3 open pages' "$work/total"
  expect "it reports them" grep -q '3 nodes restarted; [1-9] open page' "$work/total"
  kill "${helpers[@]: -3}" || true
  expect "all nodes are active" soon active_nodes
}

reboots() {
  local n
  for n in 2 3 1; do
    expect "n$n drains" guest "$n" usher node drain --self --until-restart --deadline 40s
    guest "$n" systemctl reboot || true # it may end before it has responded
    wait "${outer[$n]}" || true
    power_on "$n"
    expect "n$n returns" retry 120 active_nodes
  done
}

updates() {
  local before
  step needrestart
  before=$(pids 1)
  # shellcheck disable=SC2016 # the guest expands it
  expect "usher and a library of the apps are updated" guest 1 sh -ec 'dpkg -i /root/next.deb
    library=$(readlink -f /lib/*/libcrypt.so.1); cp "$library" "$library.new"; mv "$library.new" "$library"'
  expect "needrestart restarts services automatically" says 'restart.* wiki.service' 1 needrestart -l -r a
  expect "but not usher's" test "$(pids 1)" = "$before"
  rm "$work/n1/etc/needrestart/conf.d/usher.conf"
  expect "without the file, it would" says 'systemctl restart usher-apps.service' 1 needrestart -l -r l
}

broken_node() {
  local before
  step broken node
  expect "n1 restarts" guest 1 usher node restart --self --yes --deadline 1s
  before=$(pids 1)$(pids 3)
  expect "n3 becomes central" guest 1 usher central move n3
  echo 'engiens: []' >>"$work/n3/etc/usher/usher.yaml"
  expect "an invalid file stops the command" says 'cannot restart n3.*engiens' 1 usher node restart --all --yes
  expect "before any restart" test "$(pids 1)$(pids 3)" = "$before"
  sed -i '/^engiens/d' "$work/n3/etc/usher/usher.yaml"
  before=$(pids 3)
  echo 'kinsd: {}' >>"$work/n2/etc/usher-apps.yaml"
  expect "it stops at a node that stays unhealthy" says 'n2 has not come back' 1 usher node restart --all --yes --deadline 1s --healthy-within 30s
  expect "and leaves the next one alone" test "$(pids 3)" = "$before"
}

stop_all() {
  touch "$work/stop"
  kill -KILL "${outer[@]}" "${helpers[@]}" || true # unshare then kills systemd, and with it the namespace
  wait 2>/dev/null || true
  soon find "$cgroup" -depth -type d -delete 2>/dev/null
}

inside() {
  cgroup=$(own_cgroup)/restart-test-$$ init=() outer=() helpers=() boots=0
  unset HTTP_PROXY HTTPS_PROXY ALL_PROXY http_proxy https_proxy all_proxy
  trap 'stop_all 2>/dev/null' EXIT
  touch "$work/failures"
  ip link set lo up
  ip link add br0 up address 02:00:00:00:00:fe type bridge
  ip address add 10.0.0.254/24 dev br0
  create_cluster
  start_balancer
  with_users one-command one_command
  with_users reboots reboots
  total_deadline
  updates
  broken_node
}

main() {
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  if [ $# -eq 0 ]; then
    scripts/release.sh --target "linux/$(dpkg --print-architecture)" --out "$work" >/dev/null
    git archive --prefix release/ "$release" | tar -x -C "$work"
    CGO_ENABLED=0 go -C "$work/release" build -trimpath -o "$work/released" ./cmd/usher
    set -- "$work"/*.deb "$work/released"
  fi
  [ $# -eq 2 ] || usage_error "give both a package and a binary, or neither"
  find_haproxy || exit # before the network is gone
  make_image "$@"
  unshare --net --mount "$self" --inside "$work"
}

case ${1:-} in
  -h | --help) help ;;
  --boot) hostname "n$3" && boot_systemd "$2/n$3" --unit=multi-user.target ;;
  --inside) work=$2 && inside ;;
  *) main "$@" ;;
esac
