#!/usr/bin/env bash
# Runs seeded simulations in fake time: of the replicated state alone (raft), whole clusters (cluster), license seats
# (seats), reverted and cloned machines (copies), engines beside standby nodes (standby), stalling nodes (slow), or the scheduler.
# agent/clustertest/sim/doc.go and agent/scheduler/soak_test.go describe the faults and the checks.
#
#   ./scripts/sim.sh                                both: 10,000 seeds of raft, 300 of cluster
#   ./scripts/sim.sh raft --seeds 1000 --from 5000  seeds 5000 to 5999
#   ./scripts/sim.sh cluster --seeds 20 --for 30s   with 30 s of faults each
#   ./scripts/sim.sh raft --seed 4711               one seed, with its event log; --repeat 20
#                                                   for a failure that needs a race, --log for
#                                                   the nodes' log lines, too
#   ./scripts/sim.sh seats                          2 million seats given out and taken back, in
#                                                   one cluster; --operations 200000 --seeds 10
#                                                   for as many in ten
#   ./scripts/sim.sh scheduler                      1,000 tasks and 100,000 occurrences, or as many as
#                                                   --occurrences gives
#
# Each seed injects faults for 10 simulated minutes (raft) or 2 (cluster), unless --for is given. For a failing seed,
# the script prints a replay command and keeps the output in out/sim. The exit code is 1 if any seed failed. --jobs sets
# the number of parallel processes; the default is one per CPU.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/kit/lib.sh"
cd "$(dirname "$0")/.."

what=both seeds='' from=1 lasts='' jobs='' seed='' repeat=1 log=false operations=2000000 occurrences=100000
case ${1:-} in raft | slow | cluster | copies | standby | seats | scheduler) what=$1; shift ;; esac
while [ $# -gt 0 ]; do
  case $1 in
    -h | --help) help && exit ;;
    --log) log=true; shift; continue ;;
    --seeds | --from | --for | --jobs | --seed | --repeat | --operations | --occurrences) [ $# -ge 2 ] || usage_error "$1 needs a value" ;;
    *) usage_error "unknown argument $1" ;;
  esac
  case $1 in
    --seeds) seeds=$2 ;;
    --from) from=$2 ;;
    --for) lasts=$2 ;;
    --jobs) jobs=$2 ;;
    --seed) seed=$2 ;;
    --repeat) repeat=$2 ;;
    --operations) operations=$2 ;;
    --occurrences) occurrences=$2 ;;
  esac
  shift 2
done
for n in "$from" "${seeds:-1}" "${jobs:-1}" "${seed:-1}" "$repeat" "$operations" "$occurrences"; do
  [[ $n =~ ^[1-9][0-9]*$ ]] || usage_error "$n is not a positive integer"
done
if [ "$what" = both ] && [ -n "$seed$seeds" ]; then usage_error "--seed and --seeds need a simulation: raft, slow, cluster, copies, standby, seats or scheduler"; fi

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
export CGO_ENABLED=0
package=./agent/clustertest/sim
if [ "$what" = scheduler ]; then package=./agent/scheduler; fi
go test -c -o "$tmp/sim" "$package"
jobs=${jobs:-$(getconf _NPROCESSORS_ONLN)}
if [ -d /dev/shm ] && [ -w /dev/shm ]; then # makes fsync cheap; the files need not survive a power cut
  TMPDIR=$(mktemp -d /dev/shm/usher-sim.XXXXXX)
  export TMPDIR
  trap 'rm -rf "$tmp" "$TMPDIR"' EXIT
fi

# run KIND FROM COUNT TIMEOUT [FLAG...] runs the seeds in one process.
run() {
  local test=TestRaft
  if [ "$1" = scheduler ]; then # It takes one seed per process. The slow tier selects the full number of tasks.
    USHER_TESTS=slow "$tmp/sim" -test.run '^TestSoak$' -test.v -test.timeout 2h -soak.seed "$2" -soak.occurrences "$occurrences"
    return
  fi
  case $1 in slow) test=TestSlow ;; cluster) test=TestCluster ;; copies) test=TestCopies ;; standby) test=TestStandby ;; seats) test=TestSeats ;; esac
  USHER_TESTS=cluster,${USHER_TESTS:-} "$tmp/sim" -test.run "^$test\$" -test.v -test.parallel 1 -test.timeout "$4" -sim.from "$2" -sim.seeds "$3" -sim.for "$time" -sim.operations "$operations" "${@:5}"
}

# chunk KIND FROM COUNT runs the seeds in one process and prints a verdict for each. If the process crashes or hangs,
# all seeds that it has not reported as passed count as failed.
# shellcheck disable=SC2317 # xargs calls it
chunk() {
  local kind=$1 first=$2 count=$3 out s minutes=5
  if [ "$kind" = seats ]; then minutes=60; fi
  out=$tmp/$kind-$first.out
  run "$kind" "$first" "$count" "$((count * minutes))m" >"$out" 2>&1 || true
  for ((s = first; s < first + count; s++)); do
    if grep -q -e "--- PASS: Test[A-Za-z]*/seed=$s " -e '^--- PASS: TestSoak ' "$out"; then
      printf 'pass %s\n' "$s"
    else
      mkdir -p out/sim
      cp "$out" "out/sim/$kind-$s.txt"
      printf 'fail %s\n' "$s"
    fi
  done
  rm -f "$out"
}

# many KIND COUNT SIZE runs COUNT seeds, SIZE per process, and prints progress.
many() {
  local kind=$1 count=$2 size=$3 s n done=0 failed=() began=$SECONDS verdict told=$SECONDS
  local again="--for $time"
  if [ "$kind" = scheduler ]; then again="--occurrences $occurrences"; fi
  while read -r verdict s; do
    done=$((done + 1))
    if [ "$verdict" = fail ]; then
      failed+=("$s")
      printf '%s: seed %s FAILED: out/sim/%s-%s.txt; replay: ./scripts/sim.sh %s --seed %s %s\n' "$kind" "$s" "$kind" "$s" "$kind" "$s" "$again"
    fi
    if [ $((SECONDS - told)) -ge 10 ] || [ "$done" = "$count" ]; then
      printf '%s: %s of %s seeds, %s failed, %s s\n' "$kind" "$done" "$count" "${#failed[@]}" "$((SECONDS - began))"
      told=$SECONDS
    fi
  done < <(
    for ((s = from; s < from + count; s += size)); do
      n=$((from + count - s))
      printf '%s %s %s\n' "$kind" "$s" "$((n < size ? n : size))"
    done | xargs -P "$jobs" -L 1 bash -c 'chunk "$@"' chunk
  )
  if [ "$done" != "$count" ]; then
    printf '%s: only %s of %s seeds were run\n' "$kind" "$done" "$count"
    return 1
  fi
  [ "${#failed[@]}" = 0 ]
}

export tmp time operations occurrences
export -f run chunk
time=${lasts:-10m}
if [ "$what" = cluster ]; then time=${lasts:-2m}; fi
if [ -n "$seed" ]; then
  run "$what" "$seed" 1 60m -sim.seed "$seed" -sim.repeat "$repeat" "-sim.log=$log"
  exit
fi
ok=0
case $what in
  raft) many raft "${seeds:-10000}" 4 || ok=1 ;;
  cluster) many cluster "${seeds:-300}" 2 || ok=1 ;;
  slow | copies | standby) many "$what" "${seeds:-100}" 2 || ok=1 ;;
  seats | scheduler) many "$what" "${seeds:-1}" 1 || ok=1 ;;
  both)
    many raft 10000 4 || ok=1
    time=${lasts:-2m}
    many cluster 300 2 || ok=1
    ;;
esac
exit "$ok"
