#!/usr/bin/env bash
# Runs the commands of the README and the guides as they are printed, and compares the output that the pages show. Each part gets three
# fresh Debian machines with systemd, n1 to n3, on a network without a route to the outside. It needs root, debootstrap, Chromium,
# certutil, jq and a cgroup2 mount.
#
#   ./scripts/e2e/printed/run.sh            with a package built from the last commit
#   ./scripts/e2e/printed/run.sh PACKAGE    with this one
#
# DEBIAN_RELEASE=trixie selects Debian 13 instead of 12. PAGES selects some of the parts:
#
#   guides     the first cluster, and then apps, sign-in, monitoring, backup, licenses, files, tasks and nodes on that cluster; after
#              that, two applications fail, an agent stops, and a node boots without its backup disk
#   intranet   docs/start/intranet.md, without a CA, and with a fourth machine as the laptop
#   team       both starting guides in turn with one private root, and then every grant in the guides
#   restore    a backup of a cluster that is being written to, the loss of all machines, a restore and a drill
#   readme     README.md, and then HTTPS for its cluster
#   byhand     agents that an ordinary user starts, and their move to the service with a library
#   tour       docs/start/tour.md; on its own, it needs no package, machines or Chromium
#
# A command runs in a terminal on n1, or where its comment says. The test does only what a reader must: it answers the questions,
# and provides the applications and the DNS records. In the guides, it sets acme.directory, so that Pebble replaces Let's Encrypt.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/e2e/printed/dev.sh
. "$(dirname "$0")/dev.sh"
# shellcheck source=scripts/e2e/printed/tour.sh
. "$(dirname "$0")/tour.sh"
# shellcheck source=scripts/e2e/printed/restore.sh
. "$(dirname "$0")/restore.sh"
cd "$(dirname "$0")/../../.."

password='correct horse'

guest() {
  nsenter --target "${init[$1]}" --mount --pid --net --uts --ipc --cgroup env -i PATH=/usr/sbin:/usr/bin HOME=/root TERM=dumb "${@:2}"
}
show_logs() {
  tail -n 20 "$work/screen"
  [ -z "${init[1]:-}" ] || guest 1 journalctl --no-pager -n 20
  [ ! -e "$work/pager" ] || pages
}
booted() { init[$1]=$(ps -o pid= --ppid "$2" | tr -d ' ') && [ "$(cat "/proc/${init[$1]}/comm")" = systemd ]; }

# start_machine N boots a machine that has the package in root's home directory, and an application on port 3000.
start_machine() {
  local root=$work/n$1
  cp -a "$work/image" "$root"
  echo "n$1" >"$root/etc/hostname"
  echo "127.0.1.1 n$1" | cat /etc/hosts - >"$root/etc/hosts"
  truncate --size 0 "$root"/etc/{machine-id,resolv.conf}
  cp "$work"/usher_*.deb "$root/root"
  cp -r docs/examples/apps/shiny-r "$root/root/sales"
  cp -r docs/examples/apps/shiny-r "$root/root/hello"
  cat >"$root/root/wiki.pl" <<'PERL'
use IO::Socket::INET;
$SIG{CHLD} = "IGNORE";
$server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:3000", Listen => 99, ReuseAddr => 1) or die;
while (1) {
  $c = $server->accept or next;
  unless (fork) { sysread $c, $_, 65536; print $c "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\nthe wiki\n"; exit }
  close $c;
}
PERL
  power_on "$1"
}

power_on() {
  local own
  mkdir -p "$cgroup"
  own=$(mktemp -d "$cgroup/n$1.XXXXXX")
  (
    echo "$BASHPID" >"$own/cgroup.procs"
    exec unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child "$self" --boot "$work/n$1"
  ) &
  started+=($!)
  outer[$1]=$!
  expect "n$1 boots" soon booted "$1" $!
  ip link add "v$1" up master br0 type veth peer name eth0 netns "${init[$1]}"
  guest "$1" sh -c "ip address add 10.0.0.$1/24 dev eth0 && ip link set eth0 up"
  expect "and runs the application" soon start_wiki "$1"
}

start_wiki() { guest "$1" systemd-run --collect --unit wiki perl /root/wiki.pl; }

# reboot_machine N shuts a machine down, and boots it as far as its enabled services.
reboot_machine() {
  guest "$1" systemctl poweroff || true # it may end before it has responded
  wait "${outer[$1]}" || true
  soon fails ip link show "v$1" >/dev/null 2>&1
  power_on "$1"
  guest "$1" systemctl start --no-block multi-user.target
}

start_network() {
  ip link set lo up
  ip link add br0 up type bridge
  ip address add 10.0.0.254/24 dev br0
  echo '127.0.0.1 localhost' >"$work/hosts"
  printf '10.0.0.%d wiki.example.com apps.example admin.example.com apps.corp.internal admin.corp.internal wiki.corp.internal\n' 1 2 3 >>"$work/hosts"
  mount --bind "$work/hosts" /etc/hosts
}

start_pebble() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=pebble \
    -addext subjectAltName=IP:10.0.0.254 -keyout "$work/ca.key" -out "$work/ca.pem" 2>/dev/null
  cat >"$work/pebble.json" <<JSON
{"pebble": {"listenAddress": "10.0.0.254:14000", "managementListenAddress": "10.0.0.254:15000",
  "certificate": "$work/ca.pem", "privateKey": "$work/ca.key", "httpPort": 80, "tlsPort": 443}}
JSON
  PEBBLE_VA_NOSLEEP=1 "$work/pebble" -config "$work/pebble.json" >"$work/pebble.log" 2>&1 &
  started+=($!)
  expect "Pebble starts" soon curl -fsS --cacert "$work/ca.pem" -o "$work/roots.pem" https://10.0.0.254:15000/roots/0
  export CURL_CA_BUNDLE=$work/roots.pem
  cp "$work/ca.pem" "$work/n1/root"
}

# start_pager starts a webhook that appends each message to a file.
start_pager() {
  cat >"$work/pager.pl" <<'PERL'
use IO::Socket::INET;
$| = 1;
$server = IO::Socket::INET->new(LocalAddr => "10.0.0.254:9000", Listen => 9) or die;
while ($c = $server->accept) {
  { local $/ = "\r\n\r\n"; ($length) = <$c> =~ /^Content-Length: (\d+)/mi }
  read $c, $body, $length;
  print "$body\n";
  print $c "HTTP/1.0 204 No Content\r\n\r\n";
  close $c;
}
PERL
  perl "$work/pager.pl" >"$work/pager" &
  started+=($!)
}

# pages prints the state and the ID of each alert that the pager has received, except those of usher warning test.
pages() { jq -r '.alerts[] | select(.warning.code != "test") | "\(.state) \(.warning.id)"' "$work/pager"; }
paged() { grep -qxF "$1" <(pages); }
all_ended() { diff <(pages | sed -n 's/^began //p' | sort -u) <(pages | sed -n 's/^ended //p' | sort -u); }

# browse URL TEXT prints the first page with that text to which ada gets from the URL, in a new Chromium.
browse() { HOME=$work/reader "$work/browser" "$password" "$@"; }
browser_shows() { browse "$1" "$2" >"$work/page" && cat "$work/page" && grep -qF "$2" "$work/page"; }

# trust FILE makes the root in that file the only one that Chromium has been given.
trust() {
  rm -rf "$work/reader" && mkdir -p "$work/reader/.pki/nssdb"
  certutil -N -d "sql:$work/reader/.pki/nssdb" --empty-password
  certutil -A -d "sql:$work/reader/.pki/nssdb" -n usher -t C,, -i "$1"
}

# authorize_terminal opens the address that usher login has printed, and prints the code.
authorize_terminal() {
  browse "$(grep -o 'https://[^[:space:]]*login=[^[:space:]]*' "$work/screen")" 'Copy this code' | grep -oE '[A-Za-z0-9_-]{80,}' || echo
}

# answer prints what a reader types at each question on the screen, until the command has ended.
answer() {
  local size answered=0
  until [ -e "$work/ended" ]; do
    size=$(stat -c %s "$work/screen")
    if [ "$size" != "$answered" ]; then
      case $(tail -n 1 "$work/screen") in
        *'[y/N] ' | *'[Y/n] ') echo y ;;
        *'code from that page here: ') authorize_terminal ;;
        *token*': ') sleep 0.5 && echo "$token" ;; # usher turns the echo off after it has asked
        *password*': ') sleep 0.5 && echo "$password" ;;
      esac
      answered=$size
    fi
    sleep 0.1
  done
}

# type_on MACHINE COMMAND runs the command in a terminal of that machine. The machine 0 is the reader's own computer.
type_on() {
  local code=0 via=(guest "$1" "${user[@]}")
  [ "$1" != 0 ] || via=()
  : >"$work/screen"
  rm -f "$work/ended"
  "${via[@]}" timeout 300 script -qec "$2" /dev/null >"$work/screen" 2>&1 < <(answer) || code=$?
  touch "$work/ended"
  wait $!
  token=$(grep -o -m 1 'ushj_[a-z0-9_]*' "$work/screen" || echo "$token")
  recovery_key=$(grep -o -m 1 -E '([a-z2-7]{4,}-){6,}[a-z2-7]+' "$work/screen" || echo "$recovery_key")
  return "$code"
}

# shows LINE... succeeds if the screen has all of these lines. Spacing may differ, and "..." stands for any text.
shows() {
  local line
  for line; do
    line=$(sed -E 's/[][\\.*^(){}?+|$]/\\&/g; s/ *(\\\.){3} */.*/g; s/ +/ +/g' <<<"$line")
    seen="no line $line"
    sed 's/\r$//; s/.*\r//; s/\x1b\[K//g' "$work/screen" | grep -qxE -- "$line *" || return 1
  done
}
types_and_shows() { type_on "$1" "$2" && shows "${@:3}"; }

# run_command COMMAND OUTPUT... runs a command of the page wherever it belongs.
run_command() {
  local n machines=${on:-1} seen=''
  case $1 in
    *'# on each'*) machines='1 2 3' ;;
    *'# on n2 and n3'* | *'# on the other'*) machines='2 3' ;;
    *'# on n2'*) machines=2 ;;
    *'# on n4'*) machines=4 ;;
    *'# on your own computer'*) machines=0 ;;
  esac
  if [[ $1 == *' wiki --https' ]]; then
    expect "Pebble is trusted" guest 1 usher setting set acme.root --file /root/ca.pem
    expect "Pebble is the CA" guest 1 usher setting set acme.directory https://10.0.0.254:14000/dir
  fi
  for n in $machines; do
    case $1 in
      *'usher status'* | *'usher members'*) soon types_and_shows "$n" "$@" ;; # a reader would also look again
      curl*) types_and_shows "$n" "$@" && shows 'the wiki' ;;
      *) types_and_shows "$n" "$@" ;;
    esac || fail "n$n\$ $1: ${seen:-it failed}"
    printf 'ok: %s\n' "$1"
  done
}

# run_blocks RUN passes each command in the code blocks on standard input to RUN, with the output that follows it. If a block
# has prompts, its other lines are output.
run_blocks() {
  local line lines command=()
  mapfile -t lines < <(awk '{ sub(/^ +```/, "```") } /^```/ { inside = !inside; text = /^```yaml/; prompts = 0; next }
    !inside || text || !NF { next } !prompts { sub(/^ +/, "") }
    /^\$ / { prompts = 1; print; next } { print (prompts ? "  " : "$ ") $0 }')
  [ "${#lines[@]}" -gt 0 ] || fail "the page has no commands"
  for line in "${lines[@]}" '$ '; do
    if [[ $line == '$ '* ]]; then
      [ "${#command[@]}" -eq 0 ] || "$1" "${command[@]}"
      command=()
    fi
    command+=("${line:2}")
  done
}

# section PAGE HEADING prints a section of a page of the manual, without its subsections.
section() { awk -v title="$2" '/^```/ { code = !code } /^#+ / && !code { inside = substr($0, index($0, " ") + 1) == title } inside' "docs/$1.md"; }

# follow PAGE HEADING [SCRIPT] runs the commands of a section, after the sed script has made a reader's choices.
follow() {
  step "$1: $2"
  run_blocks run_command < <(section "$1" "$2" | sed "${3:-}")
}

# start_apps follows the guide for apps as far as its first block, on each node. The image has the Debian package already.
start_apps() { on='1 2 3' follow serve/apps 'Run your first app' '/^Then deploy/Q'; }

# warns N FILTER prints the warnings of a node that match the filter of jq, and fails if there is none.
warns() { guest "$1" usher status --output json | jq -e ".alarms[]? | select($2)"; }
nothing_critical() { guest "$1" usher status --output json | jq -e '[.alarms[]? | select(.severity == "critical")] | ., . == []'; }

quiet() { type_on 1 'sudo usher warning list' && shows 'nothing needs attention'; }

# sign_in opens the application at one door, as the page asks the reader to.
sign_in() {
  local form browser=(curl -fsSL -m 20 -b "$work/cookies$1" -c "$work/cookies$1" --resolve "wiki.example.com:443:10.0.0.$1")
  rm -f "$work/cookies$1"
  form=$("${browser[@]}" -H 'Accept: text/html' -o "$work/form" -w '%{url_effective}' http://wiki.example.com/)
  grep -q 'name="password"' "$work/form" &&
    "${browser[@]}" -H 'Origin: https://wiki.example.com' -d username=ada --data-urlencode "password=$password" "$form" &&
    "${browser[@]}" https://wiki.example.com/ | grep 'the wiki'
}

first_cluster() {
  local n
  start_pebble
  run_blocks run_command < <(sed '/^## Stop a node/,$d' docs/start/first-cluster.md)
  for n in 1 2 3; do expect "ada signs in at n$n" sign_in "$n"; done
  run_blocks run_command < <(sed -n '/^## Stop a node/,/^Reload the page/p' docs/start/first-cluster.md)
  for n in 1 2 3; do
    expect "she is still served" grep 'the wiki' <(curl -fsS -m 20 -b "$work/cookies$n" https://wiki.example.com/)
  done
  run_blocks run_command < <(sed '1,/^Reload the page/d' docs/start/first-cluster.md)
  run_command 'sudo usher status' 'nodes 3 of 3 alive'
}

# guides leaves out the sections that need an outside service or an example's data, and the commands that never end.
guides() {
  first_cluster
  apps_and_sign_in
  monitoring
  backup
  licenses
  files
  tasks
  nodes
  healthy_cluster
  outages
  stopped_agent
  missing_backup_disk
}

apps_and_sign_in() {
  trust "$work/roots.pem"
  start_apps
  follow serve/apps 'Run your first app' '1,/^Then deploy/{/^Then deploy/!d}; s/ --follow//'
  follow serve/sign-in 'Set up' '/user add ada/d; /--url/d' # the first guide has added her
  follow serve/sign-in 'Local users' 's/--add-group finance/--add-group staff --add-group sales/'
  expect "ada opens the app, although no command for it had --https" browser_shows http://apps.example/sales/ 'Hello, ada.'
  follow serve/sign-in Grants
  expect "and the wiki, with her grant" sign_in 2
  follow serve/apps 'Let authors deploy'
  follow serve/apps 'Deploy a new version' '/rollback/d; / remove /d'
}

monitoring() {
  local n
  start_pager
  follow operate/monitoring Monitoring 's,https://hooks[^ ]*,http://10.0.0.254:9000/,; /warning test/d'
  follow operate/monitoring 'Choose what is sent' '/--email/d'
  run_command 'sudo usher warning test'
  expect "the pager has the test" grep -F '"test"' "$work/pager"
  follow operate/monitoring Prometheus
  for n in 1 2 3; do
    expect "n$n serves its metrics" soon curl -fsS --cacert "$work/n1/root/usher-ca.pem" \
      -H "Authorization: Bearer $(cat "$work/n1/root/usher.token")" "https://10.0.0.$n:14748/metrics"
  done
  follow operate/monitoring 'Keep the logs of lost nodes'
  follow operate/administration 'Reach the API from other machines' '/^usher /d'
  expect "the console has its host" browser_shows https://admin.example.com/ 'Sign in'
}

backup() {
  guest 1 mount --mkdir -t tmpfs -o mode=755 disk /backup # another disk, which no boot mounts
  follow operate/backup 'Back up now'
  follow operate/backup 'Schedule backups'
  run_command 'sudo usher status' 'voters 3 of 3 reachable'
  expect "n1 backs up the apps" retry 120 guest 1 sh -c 'test -e /backup/usher/libraries/apps/*Z/files/sales/app.R'
  run_command '! sudo usher backup /backup/usher' 'usher: ... is the snapshot_dir of node n1'
  expect "ada still opens the app" browser_shows https://apps.example/sales/ 'Hello, ada.'
}

licenses() {
  printf '%s\n' 'NUMBER_OF_CLUSTER_NODES;4' 'NAMED_CALS;50' >"$work/n1/root/site.lef"
  echo 12345 >"$work/n1/root/control.txt"
  follow qlik/licensing 'Apply a license'
  run_command 'sudo usher application set wiki --seats'
  printf '%s\n' ben cy >"$work/n1/root/names.txt"
  follow qlik/licensing Seats 's/FILE/names.txt/'
  follow qlik/licensing 'Seats by group' 's/--group finance/--group sales/; /license release/d'
  expect "ada opens the wiki" sign_in 1
  expect "on a seat of her group" grep ada <(guest 1 usher license seats)
}

files() {
  local n
  guest 1 sh -ec 'useradd shiny; mkdir /srv/reports; echo north >/srv/reports/2029.csv; echo sales >/root/sales.qvw'
  follow serve/files 'Create a library'
  for n in 1 2 3; do expect "n$n has the file" soon guest "$n" grep sales /srv/usher/documents/sales.qvw; done
  follow serve/files 'Upload and download' 's/^mysqldump/echo/'
  follow serve/files 'Past versions' '/@812/d; / restore /d'
  follow serve/files 'Writable folders' '/library set/d' # the next guide needs a library that is not writable
  follow serve/files 'When nodes or disks fail'
}

tasks() {
  local n
  for n in 1 2 3; do printf '%s\n' '#!/bin/sh' 'echo exported' >"$work/n$n/root/export.sh"; done
  follow serve/tasks 'Run a script every night'
  run_command 'sudo usher task output export' exported
  echo secret >"$work/n1/root/token.txt"
  follow serve/tasks 'Call a URL' 's,https://crm.example.com,http://127.0.0.1:3000,'
  run_command 'sudo usher task run nightly --wait'
  # Neither application can reload a document.
  follow serve/tasks 'Task chains' 's,--document report,--url http://127.0.0.1:3000/report,; s/after load/after nightly/'
  follow serve/tasks 'Where a task runs'
  follow serve/tasks 'Write files'
  run_command 'sudo usher task run export --wait'
  follow serve/tasks 'Failures and delays'
  follow serve/tasks 'Pause and cancel' '/task cancel/d' # nothing runs
}

# nodes adds a fourth machine, and then replaces and removes that one instead of n3.
nodes() {
  local on_n4='s/^ *sudo \(usher join \|systemctl\|usher leave\).*/& # on n4/; s/\bn3\b/n4/'
  follow operate/nodes 'Manage nodes'
  start_machine 4
  on=4 run_command 'sudo apt install ./usher_*.deb'
  follow operate/nodes Add "$on_n4"
  follow operate/nodes Drain 's/--deadline 30m/--deadline 5s/'
  on=2 follow operate/nodes 'Start and stop'
  follow operate/nodes 'Reload the configuration' '/^[a-z ]*: /d' # the file is unchanged
  follow operate/nodes Replace "/^until /d; $on_n4"
  follow operate/nodes Remove "$on_n4"
  run_command 'sudo usher status' 'voters 3 of 3 reachable' 'nodes 3 of 3 alive'
}

healthy_cluster() {
  local n
  step 'after all guides, nothing is critical'
  for n in 1 2 3; do
    expect "ada signs in at n$n" soon sign_in "$n"
    expect "n$n has no critical warning" soon nothing_critical "$n"
  done
  expect "the pager has been quiet" fails grep . <(pages)
}

# outages leaves the first application down while the second one fails. A message can take 50 seconds, and that of an end 90.
outages() {
  local n
  step 'two applications fail, one after the other'
  for n in 1 2 3; do guest "$n" systemctl stop wiki; done
  expect "the wiki's outage pages" retry 200 paged 'began application_unavailable/wiki'
  expect "and the apps are not blamed" fails paged 'began application_unavailable/apps'
  for n in 1 2 3; do guest "$n" systemctl stop usher-apps; done
  expect "the apps' outage pages too" retry 200 paged 'began application_unavailable/apps'

  step 'they recover, one after the other'
  for n in 1 2 3; do expect "the wiki starts on n$n" start_wiki "$n"; done
  expect "the wiki's recovery arrives" retry 360 paged 'ended application_unavailable/wiki'
  expect "while the apps' outage stays open" fails paged 'ended application_unavailable/apps'
  for n in 1 2 3; do guest "$n" systemctl start usher-apps; done
  expect "the apps' recovery arrives" retry 360 paged 'ended application_unavailable/apps'
  expect "and the pager has no open alert" soon all_ended
}

stopped_agent() {
  step 'an agent is stopped'
  guest 2 systemctl stop usher
  type_on 2 'sudo usher doctor' || true # it fails if a check does
  expect "doctor checks the node" shows 'ok configuration ...' '... agent ...' '... disk latency ...'
  on=2 run_command 'sudo usher debug --output-file debug.tar.gz'
  expect "debug has collected the checks" grep doctor <(tar -tzf "$work/n2/root/debug.tar.gz")
  guest 2 systemctl start usher
  run_command 'sudo usher status' 'voters 3 of 3 reachable'
}

missing_backup_disk() {
  step 'a node boots without its backup disk'
  reboot_machine 1
  expect "the disk is missing" guest 1 test ! -e /backup/usher
  expect "the agent starts" soon guest 1 systemctl is-active usher
  expect "its door serves ada" soon sign_in 1
  expect "and it warns of the disk" retry 120 warns 1 '.text | contains("/backup")'
}

intranet() {
  local n
  start_machine 4
  expect "the laptop has only the binary" guest 4 sh -ec 'dpkg-deb -x /root/usher_*.deb /opt; cp /opt/usr/bin/usher /usr/bin'
  follow start/intranet 'On the nodes' '/^sudo usher /d'
  for n in 1 2; do # An earlier cluster has left an app on these machines.
    mkdir -p "$work/n$n/srv/usher/apps/.usher"
    echo '{"library": "apps", "id": 7, "born": 1}' >"$work/n$n/srv/usher/apps/.usher/library"
    cp -r docs/examples/apps/shiny-r "$work/n$n/srv/usher/apps/payroll"
  done
  follow start/intranet 'On the nodes' '/^sudo apt /d'
  for n in 1 2; do
    expect "n$n has set the old app aside" guest "$n" sh -c 'test -d /srv/usher/apps.before-*/payroll -a ! -e /srv/usher/apps/payroll'
  done
  rm -rf "$work/reader"
  expect "Chromium refuses the apps without the root" browser_shows https://apps.corp.internal/ ERR_CERT_AUTHORITY_INVALID
  expect "users can fetch the root" curl -fsS -o "$work/root.crt" http://apps.corp.internal/usher/ca.crt
  expect "and it is the only one" cmp "$work/root.crt" <(guest 1 usher cluster ca --doors)
  trust "$work/root.crt"
  on=4 follow start/intranet 'On a laptop'
  expect "ada signs in and opens her app" browser_shows http://apps.corp.internal/sales/ 'Hello, ada.'
  expect "and the console" browser_shows https://admin.corp.internal/ 'No problems'
  sed -i '1i library(absent)' "$work/n4/root/hello/app.R"
  on=4 run_command '! usher app deploy ./hello' 'n1: failed: the R package absent is missing; ...'
  sed -i 1d "$work/n4/root/hello/app.R"
  on=4 run_command 'usher app deploy ./hello'
  on=4 run_command 'usher console' 'https://admin.corp.internal/console/'
  expect "there is no warning" soon quiet

  step 'the first address of the name is lost'
  ip link set v1 down
  echo '# another version' >>"$work/n4/root/sales/app.R"
  on=4 run_command 'usher status' 'nodes 2 of 3 alive'
  on=4 run_command 'usher app deploy ./sales'
  on=4 run_command 'usher file put sales/app.R apps/hello/app.R'

  step 'the first address accepts connections, but its agent hangs'
  ip link set v1 up
  on=4 run_command 'usher status' 'nodes 3 of 3 alive'
  guest 1 systemctl kill --kill-whom=main --signal=STOP usher
  on=4 run_command 'usher whoami'
  on=4 run_command 'usher logout'
  guest 1 systemctl kill --kill-whom=main --signal=KILL usher || true # the watchdog may have ended it

  step 'starting over on a machine that has run apps'
  expect "n3 gives up its node" guest 3 sh -ec 'systemctl stop usher; usher leave --purge --yes'
  on=3 run_command 'sudo usher init --start --apps --domain corp.internal' 'warning: ... none is served ...'
  expect "and serves no old app" grep -x 404 <(curl -s -m 60 -o /dev/null -w '%{http_code}' --cacert <(guest 3 usher cluster ca --doors) \
    --resolve apps.corp.internal:443:10.0.0.3 https://apps.corp.internal/sales/)
}

# fetch_as USER ARGUMENT... loads a page with that user's cookies.
fetch_as() { curl -sSL -m 60 -b "$work/jar-$1" -c "$work/jar-$1" -H 'Accept: text/html' -o "$work/page" "${@:2}"; }

# gets USER URL RESULT succeeds if the request ends with that status, or at the password form for "password".
gets() {
  local end
  end=$(fetch_as "$1" -w '%{http_code} %{url_effective}' "$2")
  echo "$end"
  [[ $end == "$3 $2" || $end == *"/sign-in/$3?"* ]]
}

# try_grant COMMAND runs a guide's example of a grant, and requests what it names as an admitted and as an excluded user.
try_grant() {
  local to=${1##*--to } long=${1/--app /--application apps --document } url start
  [[ $long =~ --application\ ([a-z]+) ]] || fail "$1 names no application"
  start=https://${BASH_REMATCH[1]}.corp.internal/
  url=$start
  if [[ ${long//\'/} =~ --(document |path /)([^ ]+) ]]; then url+=${BASH_REMATCH[2]/\*/2026}; fi
  [[ $long != *--document* ]] || url+=/
  run_command "$1" "who can open ...: $to"
  case $to in
    group:*)
      guest 1 usher user set ada --group "${to#group:}" >/dev/null
      expect "a member opens $url" soon gets ada "$url" 200
      expect "another user does not" soon gets eve "$url" 403
      ;;
    signed-in)
      expect "any account opens $url" soon gets eve "$url" 200
      expect "an anonymous user does not" gets anonymous "$url" password
      ;;
    anyone)
      expect "an anonymous user opens $url" soon gets anonymous "$url" 200
      expect "but not $start" gets anonymous "$start" password
      ;;
    *) fail "this test cannot try a grant to $to" ;;
  esac
}

team() {
  local flag name examples example
  flag=$(grep -o -m 1 -- '--private-ca [a-z.]*' docs/start/first-cluster.md)
  run_blocks run_command < <(sed "/^## Schedule a task/Q; s/wiki.example.com/wiki.corp.internal/g; s/wiki --https/& $flag/" docs/start/first-cluster.md)
  start_apps
  follow start/intranet 'In an existing cluster'
  run_command 'sudo usher cluster ca --doors > root.crt'
  expect "there is one root" test "$(grep -c BEGIN "$work/n1/root/root.crt")" = 1
  trust "$work/n1/root/root.crt"
  export CURL_CA_BUNDLE=$work/n1/root/root.crt
  expect "ada signs in to the wiki" browser_shows 'https://wiki.corp.internal/#!/page2' 'the wiki'
  expect "and her link keeps its fragment" grep -xF 'https://wiki.corp.internal/#!/page2' "$work/page"
  expect "she signs in to the app" browser_shows https://apps.corp.internal/hello/ 'Hello, ada.'
  expect "and to the console" browser_shows https://admin.corp.internal/ 'No problems'

  step 'every grant in the guides'
  run_command 'sudo usher app deploy ./sales' 'who can open sales: signed-in'
  run_command 'sudo usher app deploy ./sales --name finance2026'
  run_command 'sudo usher user add eve'
  for name in ada eve; do
    fetch_as "$name" -H 'Origin: https://admin.corp.internal' -d "username=$name" --data-urlencode "password=$password" \
      "$(fetch_as "$name" -w '%{url_effective}' https://wiki.corp.internal/)"
  done
  mapfile -t examples < <(grep -hE '^(\$ )?(sudo )?usher grant add ' docs/{start,serve,operate,qlik}/*.md)
  for example in "${examples[@]}"; do try_grant "${example#\$ }"; done
  follow serve/sign-in 'Check and change grants'
  expect "the removed grant admits no one" shows 'who can open ...: no one'
  expect "not even a member" soon gets ada https://apps.corp.internal/finance2026/ 403
  run_command 'sudo usher grant add --app sales --to user:eve' 'who can open ...: group:sales, user:eve'
  expect "there is no warning" soon quiet
}

# page_at PORT loads the demo's document into the screen, as text.
page_at() {
  curl -fsSL -m 20 -b "$work/cookies" -c "$work/cookies" "http://127.0.0.1:$1/doc/sales" |
    sed -E 's/<[^>]*>/ /g; s/^ +//' >"$work/screen"
}

page_shows() { page_at "$1" && shows "${@:2}"; }

# north_after PORT MESSAGE sends a short message over a WebSocket, as the page's script does, and succeeds if North is then selected.
north_after() {
  local line LC_ALL=C
  exec 3<>"/dev/tcp/127.0.0.1/$1"
  printf '%s\r\n' 'GET /doc/sales/ws HTTP/1.1' "Host: 127.0.0.1:$1" 'Connection: Upgrade' 'Upgrade: websocket' \
    'Sec-WebSocket-Version: 13' 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==' \
    "Cookie: $(awk 'NF == 7 && /127/ { printf "%s=%s; ", $6, $7 }' "$work/cookies")" '' >&3
  read -r -t 60 line <&3
  printf '\x81%b\0\0\0\0%s' "\\x$(printf %x $((128 + ${#2})))" "$2" >&3 # a text frame with a mask of zeros
  until [[ $line == *'"selections":'* ]]; do read -r -t 60 -d '}' line <&3 || return 1; done
  [[ $line == *'"region":["North"]'* ]]
}

# start_demo COMMAND runs the demo until this part ends.
start_demo() {
  TMPDIR=$work setsid bash -c "$1" >"$work/demo.log" 2>&1 &
  demo_group=$!
  expect "the demo starts" retry 900 grep -q '^Ctrl-C' "$work/demo.log"
}

# survive_kill PORT... selects North at the first of these doors, kills the session's node, and continues at the last door that is left.
survive_kill() {
  local node port other
  rm -f "$work/cookies"
  expect "the page loads at port $1" page_at "$1"
  expect "North is selected" north_after "$1" '{"select":{"region":["North"]}}'
  node=$(sed -nE 's/^engine +builtin on (node-.).*/\1/p' "$work/screen")
  sleep 5 # the demo saves sessions every second, and no page shows when it has
  expect "the page's command kills $node" bash -c "$(grep -m 1 -oE 'kill -9 [0-9]+' "$work/screen" || echo false)"
  port=$(sed -nE "s/^$node +http:[^:]*:([0-9]+) .*/\1/p" "$work/demo.log")
  other=$(printf '%s\n' "$@" | grep -vxF "$port" | tail -n 1)
  expect "the page at port $other says what happened" soon page_shows "$other" "$node is down, and your session has survived."
  expect "North is still selected" north_after "$other" '{}'
}

# demo follows the README's section "Try it". The tests, which it also names, have their own step.
demo() {
  local text ports
  text=$(sed -n '/^## Try it/,/^## Your/p' README.md)
  start_demo "$(grep -m 1 ' demo ' <<<"$text")"
  mapfile -t ports < <(grep -oE '\b18[0-9]{3}\b' <<<"$text")
  survive_kill "${ports[@]}"
}

# run_as_ada is like run_command, but it fills in the join token, and leaves a command that ends with & running.
run_as_ada() {
  local n machines=1 line=${1/=TOKEN/=$token}
  if [[ $line != *' &'* ]]; then
    run_command "$@"
    return
  fi
  [[ $line != *'# on the other'* ]] || machines='2 3'
  for n in $machines; do
    guest "$n" "${user[@]}" bash -c "$line" >"$work/n$n.log" 2>&1
    expect "n$n\$ $1" soon guest "$n" grep -q 'agent started' /home/ada/usher.log
  done
}

# become_ada lets an ordinary user run the commands that follow, in her home directory.
become_ada() {
  local n
  user=(runuser -u ada -- env -C /home/ada)
  for n in 1 2 3; do
    expect "n$n has the user" guest "$n" sh -ec 'useradd -m ada; echo "ada ALL=NOPASSWD: ALL" >/etc/sudoers.d/ada'
  done
}

# run_in_checkout is like run_command. The machines have no Go, so the part of a line before && runs here, and they get its result.
run_in_checkout() {
  local n
  if [[ $1 == *'go build'*' && '* ]]; then
    expect "${1%% && *}" env GOFLAGS="${GOFLAGS:-} -o=$work/usher" sh -c "${1%% && *}"
    for n in 1 2 3; do cp -r "$work/usher" scripts "$work/n$n/home/ada"; done
  fi
  run_command "${1#*go build* && }" "${@:2}"
}

readme() {
  dev_agents
  demo
  become_ada
  run_blocks run_in_checkout < <(sed -n '/^## Your own cluster/,$p' README.md)
  run_command 'curl http://wiki.example.com:8080/ # on your own computer'

  step "the README's cluster gets HTTPS, and survives a reboot"
  run_command 'sudo usher application set wiki --https --private-ca example.com'
  guest 1 usher cluster ca --doors >"$work/root.crt"
  reboot_machine 1
  run_command 'sudo usher status' 'voters 3 of 3 reachable'
  expect "n1 serves HTTPS" soon curl -fsS --cacert "$work/root.crt" --resolve wiki.example.com:443:10.0.0.1 https://wiki.example.com/
}

# byhand starts the agents as an ordinary user who has only the binary, and then moves them to the service.
byhand() {
  local n as_engine=(setpriv --reuid nobody --regid usher --clear-groups)
  become_ada
  for n in 1 2 3; do
    expect "n$n has the binary" guest "$n" sh -ec 'dpkg-deb -x /root/usher_*.deb /opt; cp /opt/usr/bin/usher /usr/bin'
    cp "$work"/usher_*.deb "$work/n$n/home/ada"
  done
  run_blocks run_as_ada < <(section reference/install 'Start agents by hand')
  run_command 'usher application add wiki --host wiki.example.com --engine http://127.0.0.1:3000'
  run_command 'usher library add documents'
  run_command 'echo north | usher file put - documents/2030/sales.csv'
  for n in 1 2 3; do expect "n$n has the file" soon guest "$n" test -e /home/ada/.local/share/usher/libraries/documents/2030/sales.csv; done

  guest 3 mount -t tmpfs -o mode=755 disk /srv # another file system
  for n in 1 2 3; do
    on=$n follow reference/install 'From a shell to the service'
    expect "the library has moved" shows 'moved library documents to /srv/usher/documents'
    on=$n run_command 'sudo usher status' 'voters 3 of 3 reachable'
    expect "an engine reads its file" guest "$n" "${as_engine[@]}" grep north /srv/usher/documents/2030/sales.csv
  done
  reboot_machine 1
  run_command 'sudo usher status' 'voters 3 of 3 reachable'
  run_command 'curl http://wiki.example.com:8080/ # on your own computer'
  run_command 'echo south | sudo usher file put - documents/2030/sales.csv'
  for n in 1 2 3; do
    expect "an engine on n$n reads the next version" soon guest "$n" "${as_engine[@]}" grep south /srv/usher/documents/2030/sales.csv
  done
}

demo_has_ended() { ! pgrep -g "$demo_group" -r D,R,S >/dev/null; }

stop_all() {
  [ -z "${demo_group:-}" ] || kill -TERM -- "-$demo_group" || true
  kill -KILL "${started[@]}" || true # unshare then kills systemd, and with it the namespace
  wait 2>/dev/null || true
  [ -z "${demo_group:-}" ] || soon demo_has_ended # go run ends before the demo has removed its directory
  [ ! -d "$cgroup" ] || soon find "$cgroup" -depth -type d -delete 2>/dev/null
  rm -rf --one-file-system "$work"/n?
}

# inside FUNCTION runs in new namespaces, and calls the function once the machines are up.
inside() {
  local n
  cgroup=$(own_cgroup)/printed-test-$$ init=() outer=() started=() token='' recovery_key='' user=(env -C /root)
  unset HTTP_PROXY HTTPS_PROXY ALL_PROXY http_proxy https_proxy all_proxy "${!USHER_@}"
  trap 'stop_all 2>/dev/null' EXIT
  start_network
  [ "$1" = tour ] || for n in 1 2 3; do start_machine "$n"; done
  "$1"
}

# copy_image copies the machines' system to $work/image. It has Shiny, because they cannot reach Debian's archive.
copy_image() {
  local own=${XDG_CACHE_HOME:-$HOME/.cache}/usher-ci/debian-$debian_release-printed
  if [ ! -d "$own" ]; then
    copy_debian server systemd,systemd-sysv,dbus,openssh-server,sudo,iproute2,ifupdown,procps,udev "$work/new"
    DEBIAN_FRONTEND=noninteractive chroot "$work/new" sh -ec 'apt-get -qq update
      apt-get install -qq -y --no-install-recommends -o DPkg::Options::=--force-unsafe-io r-cran-shiny; apt-get clean' >/dev/null
    mv "$work/new" "$own"
  fi
  cp -a "$own" "$work/image"
}

# prepare_machines [PACKAGE] builds what the machines and the reader's browser need.
prepare_machines() {
  if [ $# -eq 0 ]; then
    scripts/release.sh --target "linux/$(dpkg --print-architecture)" --out "$work" >/dev/null
  else
    cp "$1" "$work/usher_0_all.deb"
  fi
  go build -o "$work/pebble" github.com/letsencrypt/pebble/v2/cmd/pebble
  go build -o "$work/browser" ./scripts/e2e/printed
  copy_image
}

main() {
  local page
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  [ "${PAGES:-}" = tour ] || prepare_machines "$@"
  for page in ${PAGES:-guides intranet team restore readme byhand tour}; do
    step "$page"
    unshare --net --mount "$self" --inside "$work" "$page"
  done
}

case ${1:-} in
  -h | --help) help ;;
  --boot) hostname "${2##*/}" && boot_systemd "$2" --unit=basic.target ;;
  --inside) work=$2 && inside "$3" ;;
  *) main "$@" ;;
esac
