#!/usr/bin/env bash
# Tests in Firefox that an application works in another site's frame. See --help.
set -euo pipefail
cd "$(dirname "$0")/../../.."

help() {
  cat <<'TEXT'
firefox/run.sh: sign in within another site's frame, in Firefox

Usage:
  firefox/run.sh          with Debian's firefox-esr, or the program that USHER_FIREFOX names

Runs TestFirefoxInAFrame in scripts/e2e, the Firefox version of TestBrowserInAFrame, in a network namespace that has only
loopback. Takes half a minute on two idle cores.

Exit codes: 0 passed, 1 failed, 2 usage error.
TEXT
}

die() {
  printf 'firefox/run.sh: %s\n' "$1" >&2
  exit "${2:-1}"
}

case "${1:-}" in
  '') ;;
  -h | --help) help && exit ;;
  *) die "unknown argument $1: see --help" 2 ;;
esac

USHER_FIREFOX=$(command -v "${USHER_FIREFOX:-firefox-esr}") || die "no Firefox: apt-get install firefox-esr"
export USHER_FIREFOX
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
go test -c -o "$work/agent.test" ./scripts/e2e
"$USHER_FIREFOX" --version
USHER_TESTS=e2e unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh "$work/agent.test" -test.v -test.run '^TestFirefoxInAFrame$' || exit 1
