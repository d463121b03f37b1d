#!/usr/bin/env bash
# Tests in Firefox that an application works in another site's frame. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."

help() {
  cat <<'TEXT'
firefox/run.sh: sign in within another site's frame, in Firefox

Usage:
  firefox/run.sh          with Debian's firefox-esr, or the program that USHER_FIREFOX names

Runs TestFramedAppWorksInFirefox in scripts/e2e, the Firefox version of TestFramedAppWorksWithoutThirdPartyCookies, in a network namespace that has only
loopback. Takes half a minute on two idle cores.

Exit codes: 0 passed, 1 failed, 2 usage error.
TEXT
}

case "${1:-}" in
  '') ;;
  -h | --help) help && exit ;;
  *) usage_error "unknown argument $1" ;;
esac

USHER_FIREFOX=$(command -v "${USHER_FIREFOX:-firefox-esr}") || die "no Firefox: apt-get install firefox-esr"
export USHER_FIREFOX
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
go test -c -o "$work/agent.test" ./scripts/e2e
"$USHER_FIREFOX" --version
USHER_TESTS=e2e unshare --map-root-user --net sh -c 'ip link set lo up && exec "$@"' sh "$work/agent.test" -test.v -test.run '^TestFramedAppWorksInFirefox$' || exit 1
