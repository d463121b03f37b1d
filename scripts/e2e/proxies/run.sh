#!/usr/bin/env bash
# Tests third-party proxies in front of the doors, with their usual configurations. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."
# shellcheck source=scripts/kit/debian.sh
. scripts/kit/debian.sh

help() {
  cat <<'TEXT'
proxies/run.sh: one user behind nginx, HAProxy, Caddy and Traefik

Usage:
  proxies/run.sh [--pause DURATION]

Each proxy terminates TLS in front of three doors, configured first as in its own manual (scripts/e2e/proxies/manual) and
then as in docs/examples. One user loads pages, opens a WebSocket, uploads and downloads 20 MB, and reads an event
stream. With the second configuration, the user also signs in by a POST from another site. All requests must belong to
one session on one engine, despite a forged X-Forwarded-Host. Finally a door is killed, which must cause no error with the second configuration.
Traefik may lose one request, because it does not repeat what it has written to an idle connection.

  --pause DURATION  pause between two events of the stream, such as 40s; applies twice per proxy. At 50s or more,
                    the configurations from the HAProxy and nginx manuals close the stream and fail

nginx, haproxy and caddy are Debian packages; missing ones are reported as skipped. If traefik is not on PATH, micromamba
installs it from conda-forge into the cache. Everything listens on free loopback ports. Set USHER_BINARY
to test an existing binary instead of building one.
Exit codes: 0 passed, 1 failed, 2 usage error.
TEXT
}

case "${1:-} $#" in
  "-h "* | "--help "*) help && exit ;;
  " 0" | "--pause 2") ;;
  *) usage_error "wrong arguments: $*" ;;
esac
[ "$(uname -s)" = Linux ] || { printf 'SKIPPED: proxies/run.sh needs Linux\n' && exit; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
build_usher -tags ''
CGO_ENABLED=0 go build -trimpath -o "$work/proxies" ./scripts/e2e/proxies
type -P traefik >/dev/null || add_conda traefik-3.7.1 traefik==3.7.1
mkdir "$work/run"
PATH=$PATH:/usr/sbin "$work/proxies" --binary "$binary" --dir "$work/run" "$@" &
program=$!
trap 'kill "$program" 2>/dev/null || true' INT TERM # the program stops its children before this script exits
while code=0 && { wait "$program" || code=$?; } && kill -0 "$program" 2>/dev/null; do :; done
exit "$code"
