#!/usr/bin/env bash
# Does an application work in another site's frame in Firefox? See --help.
set -euo pipefail
cd "$(dirname "$0")/.."

help() {
  cat <<'TEXT'
firefox.sh: sign in within another site's frame, in Firefox

Usage:
  firefox.sh          with Debian's firefox-esr, or the program that USHER_FIREFOX names

Runs TestFirefoxInAFrame of agent, which does in Firefox what TestBrowserInAFrame does in Chromium. It has a network
of its own, in which there is nothing but loopback. Half a minute on two idle cores.

Exit codes: 0 all is well, 1 not, 2 the command line is wrong.
TEXT
}

die() {
  printf 'firefox.sh: %s\n' "$1" >&2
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
