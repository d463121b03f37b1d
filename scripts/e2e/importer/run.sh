#!/usr/bin/env bash
# Runs the importer of docs/serve/tasks.md on three Debian machines with the shipped unit. Halfway through its inbox, its node reboots
# while a request holds the door, and then a run is canceled. Each delivery must be booked once. It needs root, debootstrap,
# micromamba and a cgroup2 mount.
#
#   ./scripts/e2e/importer/run.sh    with a binary built from this tree, or the one that USHER_BINARY names
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/machines.sh
. "$(dirname "$0")/../../kit/machines.sh"
cd "$(dirname "$0")/../../.."

folder=srv/usher/orders

show_logs() {
  for n in "${!init[@]}"; do guest "$n" journalctl --no-pager -o cat -u usher -n 12; done
  guest 1 usher task history import
  tail -n 50 "$work"/n?/$folder/{booked.csv,report.txt}
}

# from_guide NUMBER prints one of the code blocks in the guide's section about the importer.
from_guide() { awk -v block="$1" '/^##/ { on = /An importer/ } on && /^```/ { n++; next } on && n == 2 * block - 1' docs/serve/tasks.md; }

# slow_mv prints an mv with which the importer waits for the test before the first file, and halts after eight. It then takes its whole grace
# period to exit.
slow_mv() {
  cat <<'PROGRAM'
#!/bin/sh
while [ -e /srv/usher/wait ]; do sleep 0.1; done
if [ -e /srv/usher/halt ] && [ "$(ls inbox | /bin/wc -l)" = 8 ]; then
  rm /srv/usher/halt
  trap '' TERM
  exec sleep 1000
fi
exec /bin/mv "$@"
PROGRAM
}

# slow_server prints an application that never responds to /slow.
slow_server() {
  cat <<'PERL'
use IO::Socket::INET;
$server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:3000", Listen => 99) or die;
while ($c = $server->accept) {
  sysread $c, $_, 65536;
  if (m{^GET /slow}) { push @held, $c; open F, ">/run/held" } else { print $c "HTTP/1.0 200 OK\r\n\r\n"; close $c }
}
PERL
}

set_up() {
  local n
  for n in 1 2 3; do
    from_guide 1 | install /dev/stdin "$work/n$n/usr/local/bin/import"
    slow_mv | install /dev/stdin "$work/n$n/usr/local/bin/mv"
    echo 'programs: [import=/usr/local/bin/import]' >>"$work/n$n/etc/usher/usher.yaml"
    expect "n$n offers the program" guest "$n" usher node reload
    # Without dependencies, the server outlasts the agent during a shutdown.
    expect "n$n has a slow application" guest "$n" systemd-run -p DefaultDependencies=no perl -e "$(slow_server)"
  done
  expect "the application is added" guest 1 usher application add slow --host slow --engine http://127.0.0.1:3000
  expect "the guide's commands work" guest 1 sh -ec "$(from_guide 2 | sed 's/^sudo //')"
  expect "only this test starts runs" guest 1 usher task set import --every 24h
  expect "n1 has the folder" soon test -d "$work/n1/$folder/.usher"
  expect "it gets an inbox" guest 1 mkdir "/$folder/inbox"
}

has_inbox() { [ "$(find "$work/n$1/$folder/inbox" -type f | wc -l)" = "$2" ]; }
has_ended() { ! says 'pending\|claimed\|started' 1 usher task history import; }
has_booked() { cmp "$work/delivered" "$work/n$1/$folder/booked.csv" && grep -q "^$(wc -l <"$work/delivered") " "$work/n$1/$folder/report.txt"; }

# begin ROUND delivers 16 files, and starts a run on n2 that waits before the first.
begin() {
  local i n
  step "$1"
  for i in $(seq -w 16); do echo "$1 $i" | tee -a "$work/delivered" >"$work/n1/$folder/inbox/$1-$i.csv"; done
  for n in 2 3; do expect "n$n has the deliveries" soon has_inbox "$n" 16; done
  touch "$work"/n2/srv/usher/{halt,wait}
  expect "a run starts on n2" guest 1 sh -ec 'usher node set n2 --tags import; usher node set n3 --tags spare
    usher task set import --tag import; usher task run import'
  expect "it works" soon says started 1 usher task history import
  expect "n3 may run the next attempt" guest 1 sh -ec 'usher node set n3 --tags import; usher node set n2 --tags spare'
}

book_half() {
  rm "$work/n2/srv/usher/wait"
  expect "half of the inbox is booked" soon has_inbox 2 8
}

check() {
  local n
  expect "the run ends" retry 180 has_ended
  for n in 1 2 3; do
    expect "n$n has each delivery once, and the report" soon has_booked "$n"
    expect "its inbox is empty" soon has_inbox "$n" 0
  done
  expect "nothing is set aside" fails compgen -G "$work/n?/$folder/.usher/aside/*"
}

request_is_held() { curl -s -m 100 -H 'Host: slow' http://10.0.0.2:8080/slow & retry 2 guest 2 test -e /run/held; }

reboot_halfway() {
  begin reboot
  expect "a request holds the door" soon request_is_held
  guest 2 systemctl reboot || true # it may end before it has responded
  expect "the agent begins to stop" soon fails curl -sf -m 5 http://10.0.0.2:8080/usher/status
  sleep 28 # The door waits for 30 seconds, so the deletions are too recent to be published before that.
  book_half
  wait "${outer[2]}" 2>/dev/null || true
  expect "another node continues" retry 300 has_ended
  power_on 2
  check
  expect "the agent has stopped in time" fails says 'did not stop\|did not end\|timed out' 2 journalctl -u usher
}

cancel_halfway() {
  begin cancel
  book_half
  expect "the run is canceled, and another one started" guest 1 sh -ec 'usher task cancel import; usher task run import'
  check
}

inside() {
  trap 'power_off_all 2>/dev/null' EXIT
  create_cluster
  set_up
  reboot_halfway
  cancel_halfway
}

main() {
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  # shellcheck disable=SC2119 # it needs no files
  make_image
  unshare --net --mount "$self" --inside "$work"
}

case ${1:-} in
  -h | --help) help ;;
  --boot) boot "$2" "$3" ;;
  --inside) work=$2 && inside ;;
  *) main ;;
esac
