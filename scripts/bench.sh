#!/usr/bin/env bash
# Runs benchmarks on demand. Each one fails if it misses a goal. See --help.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/kit/debian.sh
source scripts/kit/debian.sh

help() {
  cat <<'TEXT'
bench.sh: measure usher on this machine

Usage:
  bench.sh goals [PACKAGE...]
      the speed and memory goals of single packages: runs every Go benchmark named BenchmarkGoal* once, one package
      at a time; a few minutes. PACKAGE is a directory such as agent/door
  bench.sh footprint [--idle DURATION] [--restarts N] [--formed DURATION]
      what one idle agent costs: memory, processor, size of the binary, and the time from its start until it
      knows a leader; and the memory of three idle agents a minute after they have formed a cluster. Two minutes
  bench.sh endurance [--time DURATION] [--round DURATION] [--sessions N] [--profiles DIR]
      whether three agents stay the same size while a busy day repeats with new names: live heap, goroutines,
      descriptors, metric series and disk use after each round; 40 minutes. A busy machine only makes the rounds
      fewer. --profiles keeps the heap profiles of all rounds, for go tool pprof -base
  bench.sh control [--time DURATION] [--rounds N] [--short] [--no-etcd]
      throughput, latency and CPU time of writes and reads of the replicated state on three agents, compared with
      etcd; six minutes, or four with --short, which measures only the cases that have a goal
  bench.sh idle [--rounds N] [--time DURATION] [--tasks N] [--against BINARY]
      CPU time of the leader of three idle agents, with no tasks and with ten thousand; two minutes. The cost of
      waking a process varies threefold between machines, so --against runs another build alongside for comparison
  bench.sh scale [--nodes N,N|none] [--simulated N,N|none] [--settle DURATION] [--time DURATION]
      CPU time, memory, connections and traffic of the central node and the others in idle clusters of 3, 10 and 30
      agents, and of 100 nodes in fake time. Needs ss; --simulated 300 needs more than 10 GB of memory
  bench.sh scale [--only NAME,...] [--together N] [--trials N] [--group N] [--consul PATH] [--against BINARY]
      also how fast agents that start together form a cluster, beside Consul 2 if it is installed; ten minutes.
      --group starts them in groups of that size. An agent of either product that crashes fails the run
      parts: idle (the costs above), three (three agents, until all vote), form (60 agents, or --together),
             restart (form, and then queries and a restart of all)
  bench.sh failover [--kills N] [--moves N] [--nodes N,N] [--only losses|stalls] [--consul PATH]
      how long writes are unavailable when the leader is killed, stopped, cut off, or moved as planned;
      and what works while all agents stall, beside Consul 2 if it is installed;
      35 minutes. Cutting off needs root
  bench.sh door [--rounds N] [--time DURATION] [--work NAME,...] [--connections N] [--sockets N]
      the door's CPU time per request and memory per WebSocket, compared with HAProxy, nginx and Caddy;
      half an hour on two cores
      work: day (signed-in browsers, with a log and compression), get-1k, get-64k, get-10m, post-1k, post-1m, chunked,
            new-connection, websocket, idle-websocket, idle-websocket-tls, tls-handshake, tls-keep-alive, http2, linear,
            forwarded, costs (a returning user, the log, compression and a new session, beside get-1k),
            files (a library's, beside nginx)
  bench.sh door --against BINARY --work get-1k,forwarded --rounds 15
      the same, compared with another build of usher: the ratio in each round, the median ratio, and its 95 %
      confidence interval, which needs at least six rounds
  bench.sh door --signed-in --work get-1k --rounds 10
      the added cost of sign-in, grants and passing the user's identity to engines, compared with the same build
      without these features
  bench.sh placement [--only NAME,...] [--seeds N] [--time DURATION] [--warm-up DURATION] [--rate N] [--cores N] [--against BINARY]...
      how long identical users wait behind usher and behind HAProxy; forty minutes on two cores. Scenarios and seeds run
      at the same time. A run on a machine that was too busy fails without a verdict
      mocks: four mock engines and three doors, beside leastconn and roundrobin; twenty minutes, at up to about --rate
             requests a second (500 for each core). Scenarios: equal, slow, reload, workers, websocket, shared,
             floating (shared, with all users at one door)
      real: three servers of streamlit, shiny-r or shiny-python beside leastconn; twenty minutes and 5 GB of memory, on up
            to about --cores cores (0.8 for each, up to 3.2). Each framework has the scenarios equal, slow and added.
            Select them as in streamlit, real-slow or streamlit-slow. Each --against adds a build of usher to these
            scenarios, without goals. micromamba installs the frameworks into the cache; without it, PATH must have them
      shared, floating and real need permission to create a network namespace
  bench.sh apps [--only NAME,...] [--r] [--warm-up DURATION] [--time DURATION] [--stay DURATION] [--seed N] [--megabytes N]
      Shiny apps behind usher, compared with the same apps run directly; six minutes, and 5 GB of memory. Uses
      python3 with Shiny and Streamlit, and Rscript with Shiny, from PATH. --r measures R instead of Python
      cases: page (bytes of a first visit), spare (the user after a full process), newcomer (a user who arrives
             during a computation), blocked (30 users, 3 of whom compute), copy (a start with 500 MB of data),
             idle (CPU time with 45 processes), resume (the cost of resumable pages, compared with resume: false,
             or with the earlier build that --against BINARY names)
  bench.sh abuse [--only 'slow-*,ping'] [--for DURATION] [--count N]
      how HTTP/2 floods, compression bombs and slow clients affect normal users and the agent's memory; half an hour
  bench.sh console [--nodes N] [--tasks N] [--late N] [--pages N] [--time DURATION] [--profile FILE]
      the web console with 1,000 nodes, 10,000 tasks and 200,000 sessions: page sizes, response and rendering times,
      the cost of open pages, and how soon they show a change; five minutes. Uses chromium from PATH
  bench.sh growth [--only REGEXP] [--rows N] [--hold]
      the CPU time of every reading command, every console page and a small change of each kind, in a large cluster
      and in one with ten times the data; a quarter of an hour. --hold keeps the larger one running, for profiles
  bench.sh seats [--rounds N] [--time DURATION]
      how many new sessions a second three agents admit under a license, and what a seat adds to the first
      request of a session; four minutes
  bench.sh scheduler [--tasks N] [--idle DURATION] [--parallel N,N]
      ten thousand tasks that become due at the same moment on three agents, and their cost while none is due;
      from four minutes to fifteen
  bench.sh files [--rounds N] [--megabytes N] [--files N] [--among N] [--saves N] [--only new|change|runs|saves|backup]
      how long it takes to replicate new files to another node, compared with rsync over ssh and syncthing
      (fifteen minutes); the bytes and CPU time for a change of 1 MiB in a large file, compared with rsync (two
      minutes); the cost of a task that adds a line beside 200 and 2,000 MiB (two minutes);
      the CPU time for a save every 2 s among 99,000 files (five minutes); and usher backup, compared with rsync
      (two minutes)
  bench.sh files --relay
      how fast a node that lost its disk fetches 500 MiB over a 200 Mbit/s link, documents in use first; two
      minutes. It needs root, for network namespaces
  bench.sh state [--rows N]
      how long writes wait for a snapshot of a million rows, and how long and how much memory it takes to
      restore it
  bench.sh waiters [--waiters N]
      the memory of ten thousand blocking queries and event streams on one node, and the latency of writes that wake
      them all; needs 20,200 file descriptors
  bench.sh pulse [--idle DURATION]
      CPU time of the liveness pulse between five idle voters, over TLS

  --markdown   print Markdown (not for goals, state, waiters and pulse)

Needs Go and Linux. rsync, OpenSSH, etcd, HAProxy, nginx and Caddy are taken from PATH. If one of the last four is
missing, its Debian package is unpacked into ${XDG_CACHE_HOME:-~/.cache}/usher-bench; nothing is installed.
A program that is not available is reported as skipped.
Servers listen on loopback. All other files are written under TMPDIR, which must be on a disk.
Set USHER_BINARY to measure an existing binary instead of building one.

The results are only meaningful on an otherwise idle machine.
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

# state saves and restores in separate processes, so that the memory of the restore is measured on its own.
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
  local name=$1 with=() enter=() arg etcd=yes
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
    placement)
      if find_haproxy; then with=(--haproxy "$found" --libraries "$libraries"); fi
      if [[ $* != *-only* || $* =~ real|streamlit|shiny ]]; then add_frameworks; fi
      # Engines at a loopback address are never shared, so these get another one, which exists only in the run's own network.
      enter=(unshare --map-root-user --net sh -c 'ip link set lo up && ip address add 10.0.0.9/32 dev lo && exec "$@"' sh)
      if "${enter[@]}" true; then with+=(--shared-host 10.0.0.9); else enter=(); fi
      ;;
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
  "${enter[@]}" "$work/bench" "$name" --binary "$binary" --tree "$tree" "${with[@]}" "$@"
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
