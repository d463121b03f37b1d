#!/usr/bin/env bash
# The fault laboratory runs real agents in network namespaces, injects faults while clients use them, and then checks
# every recorded operation against usher's guarantees. It needs root and Linux, and cleans up after itself.
#
#   ./scripts/lab.sh smoke
#   ./scripts/lab.sh nightly
#   ./scripts/lab.sh smoke --seed 7 --faults power-cut,kill
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/kit/debian.sh
source scripts/kit/debian.sh

help() {
  cat <<'TEXT'
lab.sh: break real agents and check that they keep their promises

Usage:
  lab.sh [SIZE] [flags]
  lab.sh nights [flags]
  lab.sh sessions [--sessions N] [--every DURATION] [--stretch DURATION] [--losses A,B] [flags]
  lab.sh rolling [--install] [--users N] [--nodes N] [--from BINARY]
  lab.sh overload [--nodes N] [--runs N] [--patience DURATION] [--only join|restart] [--cores N]
  lab.sh datagrams [--from BINARY]

SIZE is smoke (one cluster, under a minute), nightly (about an hour) or release (hours). An interrupted release
series resumes where it stopped, unless one of the next six flags is given.

  --seed N      seed of the first run; implies a single run unless --runs is given
  --runs N      number of runs, each on a new cluster
  --faults A,B  only these faults
  --nodes N     nodes of each cluster, 3 to 12
  --steps N     steps of each run
  --sessions N  sessions at the doors
  --keep        keep logs and history of runs that pass, too
  --fresh       start an interrupted release series from the beginning
  --markdown    print the report as Markdown
  --out DIR     where logs and history are kept (default out/lab)
  --list        list the faults and the sizes
  --sweep       remove what killed runs left behind

nights rehearses the incidents in docs/operate/runbook.md (lost disks, a full disk, a wrong clock, a mistaken change) with the
runbook's own commands. Every acknowledged change must survive, unless a command announced its loss. It takes about six
minutes, and accepts --seed, --keep, --markdown, --out and:

  --nights A,B  only these incidents
  --list        list the incidents

A failed rehearsal leaves the logs, the commands' output and the raft directories in
out/lab/nights-SEED/NIGHT.

sessions measures the effect on 2,000 sessions when one of three nodes is killed, cut off or stopped, and when two are
killed. Each case gets a new cluster. It takes a quarter of an hour.

  --sessions N  sessions at the doors (default 2000), every fifth with a WebSocket
  --every D     interval between a session's requests, and between its WebSocket messages (default 1s)
  --stretch D   time without a quorum (default 10m)
  --losses A,B  only these of killed,black-holed,stopped,no-quorum

It also accepts --seed, --keep, --markdown and --out, and fails if it misses a goal. Its results are only meaningful
on an otherwise idle machine.

The others need no root; their agents are on loopback:

  rolling    three agents are restarted one after the other under 2,000 users behind HAProxy: no request may
             fail. Half a minute. --install downloads Debian's HAProxy into a cache if it is missing. With --from, the
             agents begin as that older binary, and the users go on until 20 s after the feature level has risen
  overload   30 agents, far more than there are cores, join together; a third is killed and comes back; all are killed
             and start together, then one by one. All must be healthy within a minute each time, and answer on their
             sockets within two seconds meanwhile. Ten such runs, up to half an hour. Needs 4 GB of memory.
             After starting together, they must be healthy within 15 s and 100 handshakes per agent. --only join ends
             after the joining, and --only restart adds just that start. --cores, such as 0.5, limits all agents
             together and needs root; the only goal is then two minutes for each step, and none below one core
  datagrams  nftables drops the UDP of 34 agents, and lets it pass again: gossip must change its way both times, and
             list no node as failed. Three minutes, in its own network namespace. With --from, the agents begin as
             that older binary, and return to it

A failed run leaves its logs, history and check results in out/lab/SEED, and prints the command that repeats it. Working
files go under TMPDIR, which must be on a disk. Set USHER_BINARY to test an existing binary, built with the tag lab,
instead of building one.

Exit codes: 0 all runs passed, or SKIPPED where root, Linux or a tool is missing; 1 one failed;
2 usage.
TEXT
}

main() {
  local name=smoke with=() enter=() libraries='' found='' binary='' tree=''
  case " $* " in *" -h "* | *" --help "*) help && return ;; esac
  [ "$(uname -s)" = Linux ] || { printf 'SKIPPED: the laboratory needs Linux\n' && return; }
  case ${1:-} in
    '' | -*) ;;
    *) name=$1 && shift ;;
  esac
  work=$(mktemp -d)
  trap clean EXIT
  CGO_ENABLED=0 go build -trimpath -o "$work/lab" ./scripts/lab
  case " $* " in
    *" --list "* | *" --sweep "*)
      if [ "$name" != smoke ]; then with=("$name"); fi
      "$work/lab" "${with[@]}" "$@"
      return
      ;;
  esac
  if [ "$name" = rolling ]; then
    if [ "${1:-}" = --install ] || [ -d "$cache/haproxy" ] || PATH=$PATH:/usr/sbin command -v haproxy >/dev/null; then
      if find_haproxy; then with=(--haproxy "$found"); fi
      export LD_LIBRARY_PATH=$libraries
    fi
    if [ "${1:-}" = --install ]; then shift; fi
  fi
  if [ "$name" = datagrams ]; then
    PATH=$PATH:/usr/sbin
    enter=(unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh)
    "${enter[@]}" nft list tables || { printf 'SKIPPED: this needs nftables, and permission to create namespaces\n' && return; }
  fi
  ulimit -n "$(ulimit -Hn)"
  build_usher -tags lab
  # Signals are forwarded to the program, which cleans up before this script exits.
  trap ':' INT TERM HUP
  "${enter[@]}" "$work/lab" "$name" --binary "$binary" --tree "$tree" "${with[@]}" "$@" &
  lab=$!
  local code=0
  wait "$lab" || code=$?
  while kill -0 "$lab" 2>/dev/null; do
    kill -TERM "$lab" 2>/dev/null || true
    code=0
    wait "$lab" || code=$?
  done
  return "$code"
}

# clean removes the run's leftovers, even if the program panicked or was killed.
clean() {
  if [ "$(id -u)" -eq 0 ] && [ -x "$work/lab" ]; then "$work/lab" --sweep || true; fi
  rm -rf "$work"
}

main "$@"
