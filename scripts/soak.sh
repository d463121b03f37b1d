#!/usr/bin/env bash
# Runs long, seeded tests in fake time. agent/scheduler/soak_test.go describes the faults and the checks.
#
#   ./scripts/soak.sh scheduler                       1,000 tasks and 100,000 occurrences: two to
#                                                     four minutes on one core
#   ./scripts/soak.sh scheduler --occurrences 10000   as many as in the slow test tier
#   ./scripts/soak.sh scheduler --seeds 5 --seed 11   seeds 11 to 15, one after the other
#
# The script prints progress and each seed's statistics, and keeps the output of a failing seed in out/soak. The seed
# determines the faults and their times, but not the order of simultaneous events, so reproducing a failure may take a
# few tries. The exit code is 1 if any seed failed.
set -euo pipefail
cd "$(dirname "$0")/.."

die() { printf 'soak.sh: %s\nnext: see the comment at the top of scripts/soak.sh\n' "$1" >&2; exit 2; }

[ "${1:-}" = scheduler ] || die "the first argument must be scheduler"
shift
occurrences=100000 seeds=1 seed=1
while [ $# -gt 0 ]; do
  case $1 in
    --occurrences | --seeds | --seed) [ $# -ge 2 ] || die "$1 needs a value" ;;
    *) die "unknown argument $1" ;;
  esac
  [[ $2 =~ ^[1-9][0-9]*$ ]] || die "$1 $2: use a positive integer"
  case $1 in
    --occurrences) occurrences=$2 ;;
    --seeds) seeds=$2 ;;
    --seed) seed=$2 ;;
  esac
  shift 2
done

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
export CGO_ENABLED=0 USHER_TESTS=slow # the slow tier selects the full number of tasks
go test -c -o "$tmp/soak" ./agent/scheduler

failed=0
for ((s = seed; s < seed + seeds; s++)); do
  printf 'seed %s\n' "$s"
  began=$SECONDS
  if "$tmp/soak" -test.run '^TestSoak$' -test.v -test.timeout 2h -soak.seed "$s" -soak.occurrences "$occurrences" 2>&1 |
    tee "$tmp/out" | sed -u -n 's/^ *soak[a-z_]*\.go:[0-9]*: /  /p; s/^        /  /p; s/^panic: /  panic: /p'; then
    printf 'seed %s passed, %s s\n' "$s" "$((SECONDS - began))"
  else
    mkdir -p out/soak
    cp "$tmp/out" "out/soak/scheduler-$s.txt"
    printf 'seed %s FAILED, %s s: out/soak/scheduler-%s.txt; replay: ./scripts/soak.sh scheduler --seed %s --occurrences %s\n' \
      "$s" "$((SECONDS - began))" "$s" "$s" "$occurrences"
    failed=$((failed + 1))
  fi
done
if [ "$seeds" -gt 1 ]; then printf '%s of %s seeds failed\n' "$failed" "$seeds"; fi
[ "$failed" = 0 ]
