#!/usr/bin/env bash
# Measurements that are taken on demand; each compares with its goals and fails when one is missed. See --help.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/debian.sh
source scripts/debian.sh

help() {
  cat <<'TEXT'
bench.sh: measure usher on this machine

Usage:
  bench.sh goals [PACKAGE...]
      the speed and memory goals of single packages: runs every Go benchmark named BenchmarkGoal* once, one package
      at a time; a few minutes. PACKAGE is a directory such as agent/door
  bench.sh footprint [--idle DURATION] [--restarts N]
      what one idle agent costs: memory, processor, size of the binary, and the time from its start until it
      knows a leader
  bench.sh control [--time DURATION] [--rounds N] [--short] [--no-etcd]
      writes and reads of the replicated state on three agents: how many a second, how fast, for how much
      processor time, and the same of etcd; six minutes, and four with --short, which measures only what has a goal
  bench.sh idle [--rounds N] [--time DURATION] [--tasks N] [--against BINARY]
      processor time of the leader of three idle agents, without tasks and with ten thousand; two minutes. Machines
      differ threefold in what it costs to wake a process: with --against another build idles beside it
  bench.sh failover [--kills N] [--moves N] [--nodes N,N]
      for how long no write is acknowledged when the leader is killed, stopped, cut off, or moved as planned;
      half an hour. Cutting off needs root
  bench.sh door [--rounds N] [--time DURATION] [--work NAME,...] [--connections N] [--sockets N]
      what the front door costs beside HAProxy, nginx and Caddy: processor time of a request, memory of a WebSocket;
      half an hour on two cores
      work: get-1k, get-64k, get-10m, post-1k, post-1m, chunked, new-connection, websocket, idle-websocket,
            idle-websocket-tls, tls-handshake, tls-keep-alive, http2, linear, forwarded
  bench.sh door --against BINARY --work get-1k,forwarded --rounds 15
      the same beside another build of usher: the ratio of each round, its median, and an interval that holds
      the true one with 95 %, for which six rounds are needed
  bench.sh door --signed-in --work get-1k --rounds 10
      in the same way what it adds that users are signed in, that grants say who may open what, and that engines hear
      who it is; the same build without all that is beside it
  bench.sh placement [--seeds N] [--time DURATION] [--warm-up DURATION] [--only NAME,...] [--rate N]
      how long identical users wait behind usher and behind HAProxy's leastconn and roundrobin, with four engines and
      three doors; twenty minutes on two cores. Scenarios and seeds run at the same time, up to about --rate requests
      a second (500 for each core). A run on a machine that was too busy fails without a verdict
      scenarios: equal, slow, reload, workers, websocket
  bench.sh abuse [--only 'slow-*,ping'] [--for DURATION] [--count N]
      what HTTP/2's floods and bombs and slow clients do to honest users and to the agent's memory; half an hour
  bench.sh console [--nodes N] [--tasks N] [--late N] [--pages N] [--time DURATION] [--profile FILE]
      the web console of a cluster of 1,000 nodes with 10,000 tasks and 200,000 sessions: sizes, answers, what a browser
      does, what open pages cost, and how soon they show a change; five minutes. Chromium is the one on PATH
  bench.sh seats [--rounds N] [--time DURATION]
      how many new sessions a second three agents let in under a license, and what a seat adds to the first
      request of a session; four minutes
  bench.sh scheduler [--tasks N] [--idle DURATION] [--parallel N,N]
      ten thousand tasks that are due at the same moment on three agents, and what they cost while none is;
      from four minutes to fifteen
  bench.sh files [--rounds N] [--megabytes N] [--files N]
      how long it takes until another node has the files of a library that one node has, beside rsync over ssh
      and syncthing; fifteen minutes
  bench.sh files --relay
      how fast a node that lost its disk has 500 MiB again over a relay of 200 Mbit/s, documents in use first; two
      minutes. It needs root, for network namespaces
  bench.sh state [--rows N]
      for how long writes wait for a snapshot of a million rows, and how long and how much memory it takes to
      restore it
  bench.sh waiters [--waiters N]
      what ten thousand blocking queries and event streams take on one node, and how long writes take while all
      are woken; 20,200 file descriptors
  bench.sh pulse [--idle DURATION]
      processor time of the pulse between five idle servers, over TLS

  --markdown   print Markdown (not for goals, state, waiters and pulse)

Needs Go and Linux. rsync and OpenSSH are those that are installed. etcd, HAProxy, nginx and Caddy are those on PATH; else
Debian's packages are downloaded and unpacked into ${XDG_CACHE_HOME:-~/.cache}/usher-bench, and nothing is
installed. What cannot be had is skipped, aloud.
Servers listen on loopback. Everything else is written below TMPDIR, which has to be on a disk.
USHER_BINARY names a binary to measure instead of one built from this tree.

The figures mean something on an otherwise idle machine only.
Exit codes: 0 all goals reached, 1 one missed or the run failed, 2 usage.
TEXT
}

# benchmark PACKAGE NAME FLAG VALUE PATTERN [--FLAG VALUE] runs one Go benchmark with a flag, and prints the lines of
# its output that match the pattern.
benchmark() {
  local package=$1 name=$2 flag=$3 value=$4 pattern=$5
  shift 5
  [ $# = 0 ] || { [ $# = 2 ] && [ "$1" = "--$flag" ]; } || { help >&2 && exit 2; }
  CGO_ENABLED=0 go test -c -o "$work/test" "$package"
  "$work/test" -test.v -test.run '^$' -test.bench "^$name\$" -test.benchtime 1x "-$flag" "${2:-$value}" >"$work/out" ||
    { cat "$work/out" && exit 1; }
  grep -E "$pattern|SKIP" "$work/out"
}

# goals [PACKAGE...] runs the BenchmarkGoal* benchmarks of the given packages, or of all that have one. It continues
# after a failure, and fails at the end.
goals() {
  local packages package failed=()
  if [ $# = 0 ]; then
    mapfile -t packages < <(grep -rl --include='*_test.go' '^func BenchmarkGoal' -- */ | xargs -r -n 1 dirname | sort -u)
  else
    packages=("$@")
  fi
  [ ${#packages[@]} != 0 ] || { printf 'bench.sh: no package has a BenchmarkGoal* benchmark\n' >&2 && exit 1; }
  for package in "${packages[@]}"; do
    grep -qs '^func BenchmarkGoal' -- "$package"/*_test.go ||
      { printf 'bench.sh: %s has no BenchmarkGoal* benchmark; see bench.sh --help\n' "$package" >&2 && exit 2; }
  done
  for package in "${packages[@]}"; do
    CGO_ENABLED=0 go test -v -run '^$' -bench '^BenchmarkGoal' -benchtime 1x "./$package" || failed+=("$package")
  done
  [ ${#failed[@]} = 0 ] || { printf 'bench.sh: a goal was missed or a benchmark failed in: %s\n' "${failed[*]}" >&2 && exit 1; }
}

# state runs two processes, so that the second one's memory is that of a restore.
state() {
  [ "${1:---rows}" = --rows ] || { help >&2 && exit 2; }
  CGO_ENABLED=0 go test -c -o "$work/fsm.test" ./fsm
  for _ in make restore; do
    "$work/fsm.test" -test.run '^$' -test.bench StateFile -test.benchtime 1x -state-file "$work/state" -state-rows "${2:-1000000}" >"$work/out" ||
      { cat "$work/out" && exit 1; }
    grep rows: "$work/out"
  done
}

measure() {
  local name=$1 with=() arg etcd=yes
  shift
  for arg in "$@"; do
    shift
    if [ "$arg" = --no-etcd ]; then etcd=no; else set -- "$@" "$arg"; fi
  done
  case $name in
    control) if [ "$etcd" = yes ] && find_debian etcd etcd-server; then with=(--etcd "$found"); fi ;;
    files)
      PATH=$PATH:/usr/sbin
      if [ "$(type -P rsync ssh ssh-keygen sshd | wc -l)" = 4 ]; then
        with=(--rsync "$(type -P rsync)" --sshd "$(type -P sshd)")
      else
        printf 'SKIPPED: rsync over ssh: install rsync and openssh-server\n' >&2
      fi
      if find_debian syncthing syncthing; then with+=(--syncthing "$found"); fi
      ;;
    placement) if find_haproxy; then with=(--haproxy "$found" --libraries "$libraries"); fi ;;
    door)
      if [[ " $* " != *" --against"* && " $* " != *" --signed-in"* ]]; then
        if find_haproxy; then with+=(--haproxy "$found"); fi
        if find_debian nginx nginx libpcre2-8-0; then with+=(--nginx "$found"); fi
        if find_debian caddy caddy; then with+=(--caddy "$found"); fi
        with+=(--libraries "$libraries")
      fi
      ;;
  esac
  CGO_ENABLED=0 go build -trimpath -o "$work/bench" ./scripts/bench
  build_usher -tags ''
  "$work/bench" "$name" --binary "$binary" --tree "$tree" "${with[@]}" "$@"
}

case " ${*:---help} " in *" -h "* | *" --help "*) help && exit ;; esac
[ "$(uname -s)" = Linux ] || { printf 'bench.sh: this needs Linux\n' >&2 && exit 1; }
ulimit -n "$(ulimit -Hn)"
export USHER_TESTS=slow,e2e # no test tier may skip or shrink a measurement
work=$(mktemp -d) libraries='' found='' binary='' tree=''
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
case $1 in
  goals | state) "$@" ;;
  pulse) benchmark ./agent/cluster/consensus/pulse BenchmarkGoalIdleCost idle 30s 'idle nodes' "${@:2}" ;;
  waiters) benchmark ./agent/admin BenchmarkGoalManyWaiters waiters 10000 'B/waiter' "${@:2}" ;;
  *) measure "$@" ;;
esac
