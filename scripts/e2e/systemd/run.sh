#!/usr/bin/env bash
# Tests the Debian package under a real systemd, through installation, reloads, program tasks, a crash, a restart and
# removal. It boots a fresh Debian in its own namespaces and cgroup, and needs root, debootstrap, jq, micromamba and a cgroup2 mount.
#
#   ./scripts/e2e/systemd/run.sh            with a package built from the last commit
#   ./scripts/e2e/systemd/run.sh PACKAGE    with this one
#
# DEBIAN_RELEASE=trixie selects Debian 13 instead of 12.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
cd "$(dirname "$0")/../../.."

# boot ROOT runs in the new namespaces and becomes systemd.
boot() {
  ip link add eth0 up type veth peer name wire
  ip link set wire up
  ip address add 10.0.0.1/24 dev eth0
  boot_systemd "$1" --unit=basic.target
}

guest() { nsenter --target "$init" --mount --pid --net --uts --ipc --cgroup env -i PATH=/usr/sbin:/usr/bin "$@"; }
show_logs() { guest journalctl --no-pager -n 30; }
property() { guest systemctl show --value --property "$1" usher; }
says() { grep -q -- "$1" <<<"$(guest "${@:2}" 2>&1)"; }
booted() { init=$(ps -o pid= --ppid "$outer" | tr -d ' ') && [ "$(cat "/proc/$init/comm")" = systemd ] && guest systemctl is-active basic.target; }
restarted() { [ "$(property NRestarts)" = 1 ] && guest systemctl is-active usher; }

# run_app deploys an app that reports what its sandbox allows. It never listens, which does not matter here.
run_app() {
  mkdir "$work/root/sales"
  echo 'kinds: {script: {file: app.sh, command: "sh {file} {port}"}}' >"$work/root/etc/usher-apps.yaml"
  printf '%s\n' 'keep: 1' >"$work/root/sales/usher-app.yaml"
  cat >"$work/root/sales/app.sh" <<'APP'
can=$(id -un)
for path in /etc/usher/usher.yaml /var/lib/usher/node.key /srv/usher/apps/.usher/index.db; do [ ! -r $path ] || can="$can reads:$path"; done
[ ! -w /srv/usher/apps ] || can="$can deploys"
[ ! -x /srv/usher/apps/.usher ] || can="$can sees-updates"
grep -q '^Max core file size  *1  *1 ' /proc/self/limits || can="$can dumps-secrets"
mkdir "$USHER_APP_DATA"
echo "$can" >"$USHER_APP_DATA/report"
exec sleep 1000
APP
  expect "a library for apps" guest usher library add apps
  expect "and one for their data" guest usher library add app-data --mode folder
  expect "the engine for apps starts" guest systemctl enable --now usher-apps
  expect "an app is deployed" guest usher file put /sales apps/
  expect "it is confined, and its data is published" soon says '^usher-apps sees-updates$' usher file get app-data/sales/report -
}

# probe_from_app restarts the engine, tells the app "prober" where the app "other" is, and prints what it could do to it.
probe_from_app() {
  local data=$work/root/srv/usher/app-data
  guest systemctl stop usher-apps
  rm -f "$data"/{other/where,prober/target,prober/report}
  guest systemctl start usher-apps
  soon test -s "$data/other/where" && install -m 644 "$data/other/where" "$data/prober/new" && mv "$data/prober/"{new,target}
  soon test -s "$data/prober/report" && cat "$data/prober/report"
}

isolate_apps() {
  local app
  mkdir "$work/root"/{other,prober}
  echo 'keep: 1' | tee "$work/root"/{other,prober}/usher-app.yaml >/dev/null
  cat >"$work/root/other/app.sh" <<'APP'
exec perl -MIO::Socket::INET -e '
  $server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:$ARGV[0]", Listen => 9) or die;
  system "echo $$ $ARGV[0] $ENV{PWD} >$ENV{USHER_APP_DATA}/where";
  while ($c = $server->accept) { sysread $c, $_, 9999; print $c "HTTP/1.0 200 OK\r\n\r\n" }' "$1"
APP
  cat >"$work/root/prober/app.sh" <<'APP'
until [ -s "$USHER_APP_DATA/target" ]; do sleep 0.1; done
read -r pid port copy <"$USHER_APP_DATA/target"
can=runs
! cat "$copy/app.sh" || can="$can copy"
! cat /srv/usher/apps/other/app.sh || can="$can source"
! cat /srv/usher/app-data/other/where || can="$can data"
! grep -q USHER_APP_SECRET "/proc/$pid/environ" || can="$can secret"
! kill -CONT "$pid" || can="$can signal"
! bash -c ": </dev/tcp/127.0.0.1/$port" || can="$can app"
! bash -c ": </dev/tcp/127.0.0.1/3900" || can="$can engine"
! bash -c ": </dev/tcp/127.0.0.1/14748" || can="$can api"
! bash -c ": </dev/tcp/127.0.0.1/8080" || can="$can door"
echo "$can" >"$USHER_APP_DATA/report"
exec sleep 1000
APP
  for app in other prober; do
    expect "the app $app is deployed" guest usher file put "/$app" apps/
    expect "and gets a folder for its data" guest usher file put - "app-data/$app/keep" <<<''
  done
  expect "without isolation, one reaches the other" test "$(probe_from_app)" = "runs copy source data secret signal app engine api door"
  sed -i '/^engines:/s/]/, "apps=http:\/\/127.0.0.1:3900"]/' "$work/root/etc/usher/usher.yaml"
  expect "the agent gets the engine" guest systemctl reload usher
  expect "usher doctor recommends isolation" soon says 'add isolate: true' usher doctor
  echo 'isolate: true' >>"$work/root/etc/usher-apps.yaml"
  expect "with isolation, it reaches only the door (needs Linux 6.12)" test "$(probe_from_app)" = "runs door"
  expect "usher doctor lists the rules" soon says 'files, truncation, ports, signals' usher doctor
}

# export_program prints a task that moves a private directory into a library, and copies it there unless it is the second.
export_program() {
  cat <<'TASK'
#!/bin/sh -e
grep '^Max core file size  *1  *1 ' /proc/self/limits # a task inherits the limit that keeps crashes from the journal
cd /srv/usher/exports
staged=$(mktemp -d -p .)
echo 1000 >"$staged/rows"
if [ -d moved ]; then exec mv "$staged" second; fi
mv "$staged" moved
cp -r moved copied
chmod -R g+rwX copied
TASK
}

# build_folders checks that a task can create folders in a library, which have the setgid bit, and that an engine can read them.
build_folders() {
  local drop_in=$work/root/etc/systemd/system/usher.service.d
  expect "a library for a task's output" guest usher library add exports
  expect "it has a folder" soon test -d "$work/root/srv/usher/exports/.usher"
  expect "a task that builds folders" guest usher task add export --program export --every 24h --writes 'exports/**' --attempts 1
  expect "it can use cp -r and chmod -R" guest usher task run export --wait
  expect "an engine's user reads its output" guest setpriv --reuid nobody --regid "$(stat -c %g "$work/root/srv/usher")" --clear-groups \
    cat /srv/usher/exports/{moved,copied}/rows
  printf '[Service]\nRestrictSUIDSGID=yes\n' | install -D -m 644 /dev/stdin "$drop_in/restrict.conf"
  expect "the unit forbids the setgid bit" guest sh -c 'systemctl daemon-reload && systemctl restart usher'
  expect "a run whose output stays hidden fails" says 'readable for the engines' usher task run export --wait
  rm -r "$drop_in"
  guest systemctl daemon-reload
}

# join_second starts the node "second" under a copy of the shipped unit, in which only the paths differ.
join_second() {
  sed -E 's#(/etc/|/srv/|Directory=)usher#\1second#' scripts/usher.service >"$work/root/etc/systemd/system/second.service"
  install -D -m 644 /dev/stdin "$work/root/etc/second/usher.yaml" <<'FILE'
data_dir: /var/lib/second
node: {name: second}
cluster: {bind: ":24747", join: [10.0.0.1], join_token_file: /etc/second/token}
door: {listen: ":28080"}
api: {listen: "off", socket: /run/second/usher.sock}
engines: [builtin]
engine: {documents: "library:documents"}
library: {dir: /srv/second}
programs: [publish=/opt/jobs.sh /srv/second/publish, folder=/opt/jobs.sh /srv/second/folder]
FILE
  guest usher --output json join-token create | jq -r .token | guest install -o usher -m 600 /dev/stdin /etc/second/token
  expect "a directory for a second node's libraries" guest usher library prepare /srv/second --group usher
  expect "that node joins" guest systemctl start second
}

# as_engine COMMAND... runs a command as the user of the engine for apps.
as_engine() { guest setpriv --reuid usher-apps --regid "$(stat -c %g "$work/root/srv/usher")" --clear-groups "$@"; }
run_on() { guest usher task run "$1" --node "$2" --wait || { guest usher task output "$1" && false; }; }
both_offer_jobs() { guest usher --output json node list | jq -e '[.items[] | select(.programs | index("publish"))] | length == 2' >/dev/null; }
has_results() { as_engine /opt/jobs.sh "$1" report | diff "$work/wanted" -; }

# compare_jobs runs jobs.sh on a plain directory, and as tasks on alternating nodes in both modes of a library.
compare_jobs() {
  local mode night nodes
  install scripts/e2e/systemd/jobs.sh "$work/root/opt/jobs.sh"
  guest sh -c 'mkdir -p /opt/plain /opt/source/empty /opt/source/eu && cd /opt/source && echo 1 >eu/rows && zip -qr ../source.zip .'
  sed -i '/^programs:/s|]|, publish=/opt/jobs.sh /srv/usher/publish, folder=/opt/jobs.sh /srv/usher/folder]|' "$work/root/etc/usher/usher.yaml"
  expect "the agent gets the jobs" guest systemctl restart usher
  nodes=(second "$(guest usher --output json node list | jq -r '.items[0].name')")
  join_second
  expect "both nodes offer the jobs" soon both_offer_jobs
  for mode in publish folder; do
    expect "a library in the mode $mode" guest usher library add "$mode" --mode "$mode"
    expect "a task for the jobs" guest usher task add "$mode" --program "$mode" --every 24h --writes "$mode/out" --attempts 1
  done
  for night in 1 2 3 4; do
    guest /opt/jobs.sh /opt/plain
    guest /opt/jobs.sh /opt/plain report >"$work/wanted"
    for mode in publish folder; do
      expect "night $night runs in the mode $mode" run_on "$mode" "${nodes[night % 2]}"
      expect "the first node has the results of one directory" soon has_results "/srv/usher/$mode"
      expect "so has the second" soon has_results "/srv/second/$mode"
    done
  done
  guest systemctl stop second
}

operate() {
  local pid file=$work/root/etc/usher/usher.yaml
  expect "systemd boots" soon booted
  expect "the package installs" guest dpkg -i /usher.deb
  expect "it has man pages" says 'usher node reload' zcat /usr/share/man/man1/usher-node.1.gz
  expect "usher init --start" says 'usher join --start 10.0.0.1' usher init --start
  expect "the service starts at boot" guest systemctl is-enabled usher
  pid=$(property MainPID)

  export_program | install /dev/stdin "$work/root/usr/local/bin/export"
  printf '%s\n' 'engines: [builtin]' 'engine: {documents: "library:documents"}' 'programs: [who=/usr/bin/id, export=/usr/local/bin/export]' >>"$file"
  expect "systemctl reload" guest systemctl reload usher
  expect "the new engine is healthy" soon says '"health": "healthy"' usher --output json node list
  expect "a task for the new program" guest usher task add who --program who --every 24h
  expect "it runs" guest usher task run who --wait
  expect "as the service's user" says '(usher)' usher task output who
  run_app
  isolate_apps

  echo 'engiens: []' >>"$file"
  expect "a reload of an invalid file fails" fails guest systemctl reload usher
  expect "the journal names the line" soon says "usher.yaml:$(wc -l <"$file")" journalctl -u usher
  expect "the status warns" says 'could not be reloaded' usher status
  sed -i 's/^engiens.*/stop: {timeout: 20s}/' "$file"
  expect "SIGHUP" guest systemctl kill --kill-whom=main --signal=HUP usher
  expect "the status says what needs a restart" soon says 'to apply stop.timeout' usher status
  expect "the process is still the same" test "$(property MainPID)" = "$pid"

  expect "a crash" guest systemctl kill --kill-whom=main --signal=KILL usher
  expect "systemd starts the agent again" soon restarted
  expect "systemctl restart" guest systemctl restart usher
  expect "the warning is gone" fails says stop.timeout usher status
  expect "the task runs again" guest usher task run who --wait
  build_folders
  compare_jobs
  operate_edge
  expect "the package is removed" guest dpkg -r usher
  expect "the service has stopped" fails guest systemctl is-active usher
  expect "so has the edge" fails guest systemctl is-active usher-edge
  expect "and so have the apps" fails guest systemctl is-active usher-apps
  start_over
}

start_over() {
  guest rm -r /etc/usher /etc/usher-apps.yaml /var/lib/usher /srv/usher
  expect "the package installs again" guest dpkg -i /usher.deb
  expect "usher init --start --apps" says '1 of 1 healthy' usher init --start --apps --door :8081
  expect "the service has the flag" says 'door .*:8081' usher status
  expect "the agent cannot change the apps' file" says '^root 644$' stat -c '%U %a' /etc/usher-apps.yaml
  expect "the start can be repeated" guest usher service start --apps
}

operate_edge() {
  expect "the edge does not start without a secret" fails guest systemctl start usher-edge
  (umask 077 && openssl rand -hex 32 >"$work/root/etc/usher/edge.secret")
  echo 'OPTIONS="--redirect :80"' >"$work/root/etc/usher/edge.env"
  expect "it starts with one" guest systemctl enable --now usher-edge
  expect "it redirects on port 80" soon says 'Location: https://bi/' bash -c \
    'exec 3<>/dev/tcp/127.0.0.1/80; printf "GET / HTTP/1.1\r\nHost: bi\r\n\r\n" >&3; cat <&3'
}

cleanup() {
  if [ -n "${outer:-}" ]; then
    kill -KILL "$outer" || true # unshare then kills systemd, and with it the namespace
    wait "$outer" 2>/dev/null || true
    soon find "$cgroup" -depth -type d -delete 2>/dev/null
  fi
  rm -rf --one-file-system "$work"
}

main() {
  cgroup=$(own_cgroup)/systemd-test-$$
  work=$(mktemp -d)
  trap cleanup EXIT
  copy_debian jobs systemd,make,rsync,zip,unzip "$work/root"
  add_conda duckdb duckdb-cli
  cp -a "$cache/duckdb/." "$work/root/opt/duckdb"
  chmod 755 "$work/root/opt/duckdb"
  if [ $# -eq 0 ]; then
    scripts/release.sh --target "linux/$(dpkg --print-architecture)" --out "$work" >/dev/null
    set -- "$work"/*.deb
  fi
  cp "$1" "$work/root/usher.deb"
  mkdir "$cgroup"
  (
    echo "$BASHPID" >"$cgroup/cgroup.procs"
    exec unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child scripts/e2e/systemd/run.sh --boot "$work/root"
  ) &
  outer=$!
  operate
}

case ${1:-} in
  -h | --help) help ;;
  --boot) boot "$2" ;;
  *) main "$@" ;;
esac
