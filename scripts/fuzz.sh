#!/usr/bin/env bash
# Fuzzes usher's HTTP/1.x parsers against net/http, which must parse everything that usher accepts in the same way. With
# --all, it fuzzes every parser in the project.
#
#   ./scripts/fuzz.sh                              requests, chunks and responses: a minute in total
#   ./scripts/fuzz.sh --for 8h                     eight hours in total
#   ./scripts/fuzz.sh --all --for 2h               every fuzz target
#   ./scripts/fuzz.sh --for 10m agent/wire/http1 FuzzRequest
#
# Fuzzing is run manually, because a newly found bug must not block an unrelated change. A failing input is saved in the
# package's testdata/fuzz, where the tests pick it up; commit it with the fix. The generated corpus stays in Go's cache
# (go clean -fuzzcache). Exit codes: 0 no failure found, 1 a failure found, 2 usage error.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/kit/lib.sh"
cd "$(dirname "$0")/.."

# seconds DURATION converts 90, 90s, 15m or 2h to seconds.
seconds() {
  local n=${1%[smh]}
  [[ $n =~ ^0*[1-9][0-9]*$ ]] || usage_error "--for $1 is not a duration such as 90s, 15m or 8h"
  case $1 in *h) printf '%d' $((n * 3600)) ;; *m) printf '%d' $((n * 60)) ;; *) printf '%d' "$n" ;; esac
}

# differential prints the targets that compare usher with net/http.
# shellcheck disable=SC2317 # called through $targets
differential() {
  cat <<'TARGETS'
agent/wire/http1 FuzzRequest
agent/wire/http1 FuzzChunked
agent/wire/http1 FuzzResponse
agent/wire/upstream FuzzAnswer
TARGETS
}

every() {
  grep -rEo --include='*_test.go' '^func Fuzz[A-Za-z0-9_]+' agent cmd fsm transport scripts |
    sed -E 's#/[^/]+:func # #' | sort
}

lasts=60 targets=differential
while [ $# -gt 0 ]; do
  case $1 in
    -h | --help) help && exit ;;
    --for) [ $# -ge 2 ] || usage_error "--for needs a value"; lasts=$(seconds "$2"); shift 2 ;;
    --all) targets=every; shift ;;
    -*) usage_error "unknown flag $1" ;;
    *)
      [ $# -eq 2 ] || usage_error "a target is a package's directory and a function: agent/wire/http1 FuzzRequest"
      pair="$1 $2"
      every | grep -qxF "$pair" || usage_error "there is no target $pair"
      targets=one; shift 2 ;;
  esac
done
# shellcheck disable=SC2317
one() { printf '%s\n' "$pair"; }

count=$($targets | wc -l)
each=$((lasts / count))
[ "$each" -ge 1 ] || each=1
found=0
while read -r dir name; do
  printf '%s %s: %d s\n' "$dir" "$name" "$each"
  if ! go test -run '^$' -fuzz "^$name\$" -fuzztime "${each}s" -fuzzminimizetime 1s "./$dir" >"${TMPDIR:-/tmp}/fuzz.$$" 2>&1; then
    cat "${TMPDIR:-/tmp}/fuzz.$$"
    found=1
  fi
  tail -n 3 "${TMPDIR:-/tmp}/fuzz.$$" | grep -a 'fuzz: elapsed' || true
done < <($targets)
rm -f "${TMPDIR:-/tmp}/fuzz.$$"
exit $found
