#!/usr/bin/env bash
# Tests a cluster with third-party clients (curl, nghttp, h2load, gRPC, Firefox, Chromium) and engines (Debian's Shiny
# and Jupyter), including what happens to a browser's session when agents are killed. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."
# shellcheck source=scripts/e2e/clients/cluster.sh
source scripts/e2e/clients/cluster.sh
# shellcheck source=scripts/e2e/clients/http.sh
source scripts/e2e/clients/http.sh
# shellcheck source=scripts/e2e/clients/http2.sh
source scripts/e2e/clients/http2.sh
# shellcheck source=scripts/e2e/clients/pages.sh
source scripts/e2e/clients/pages.sh

help() {
  cat <<'TEXT'
clients/run.sh: test third-party programs against a cluster of three real agents

Usage:
  clients/run.sh [--install] [--only PART,...]

  --install  install missing packages with apt-get (as root)
  --only     run only these parts: curl, h2, h2spec, grpc, firefox, chromium-h2, chromium, shiny, jupyter

  part         what                                                       Debian packages
  curl         HTTP/1.1 at three doors; WebSocket if curl supports it     curl
  h2           HTTP/2 over TLS with curl, nghttp and h2load               curl nghttp2-client
  h2spec       conformance with RFC 9113 and 7541                         (go install)
  grpc         bidirectional streams while their node drains              python3-grpcio
  firefox      requests, bodies and WebSockets over HTTP/2                firefox-esr libnss3-tools
  chromium-h2  the same with Chromium                                     chromium libnss3-tools
  chromium     the built-in engine's page through another node's door     chromium
  shiny        a Shiny session in a browser while agents are killed       chromium r-cran-shiny
  jupyter      the same with Jupyter Notebook                             chromium jupyter-notebook python3-ipykernel

Parts whose programs are missing are reported as skipped. Needs Go and Linux, and takes a few minutes. Everything
listens on free loopback ports. Set USHER_CLIENTS_BINARY to test an existing binary instead of building one.
Exit codes: 0 all parts that ran passed, 1 a part failed, 2 usage error.
TEXT
}

# need PACKAGE:PROGRAM-OR-FILE... fails and reports a skip if a package is missing. With --install it installs it first.
need() {
  local pair missing=()
  for pair in "$@"; do present "${pair#*:}" || missing+=("${pair%%:*}"); done
  if [ ${#missing[@]} -gt 0 ] && [ "$install" = yes ]; then
    apt-get -q -y install --no-install-recommends "${missing[@]}" >&2 || true
    missing=()
    for pair in "$@"; do present "${pair#*:}" || missing+=("${pair%%:*}"); done
  fi
  [ ${#missing[@]} = 0 ] || skip "$part: not installed: ${missing[*]}; apt-get install --no-install-recommends ${missing[*]}"
}

present() { [ -e "$1" ] || command -v "$1" >/dev/null; }

# skip REASON reports a skip. It fails, so that the caller can return.
skip() {
  printf 'SKIPPED  %s\n' "$1"
  return 1
}

failures=0
# check DESCRIPTION COMMAND... runs the command and reports whether it succeeded.
check() {
  if "${@:2}"; then
    printf 'ok       %s\n' "$1"
  else
    printf 'FAILED   %s\n' "$1"
    printf '         condition: %s\n' "${*:2}"
    [ "$browser_runs" = no ] || note "the browser said: $answer"
    failures=$((failures + 1))
  fi
}

# note TEXT prints an observation that is not checked.
note() { printf '         %s\n' "$1"; }

millis() { date +%s%3N; }

install=no only=curl,h2,h2spec,grpc,firefox,chromium-h2,chromium,shiny,jupyter
while [ $# -gt 0 ]; do
  case $1 in
    -h | --help) help && exit ;;
    --install) install=yes ;;
    --only=*) only=${1#*=} ;;
    --only)
      [ $# -ge 2 ] || usage_error "--only needs a value"
      only=$2
      shift
      ;;
    *) usage_error "unknown argument $1" ;;
  esac
  shift
done
for part in ${only//,/ }; do
  case $part in
    curl | h2 | h2spec | grpc | firefox | chromium-h2 | chromium | shiny | jupyter) ;;
    *) usage_error "unknown part $part" ;;
  esac
done

work=$(mktemp -d)
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
export CGO_ENABLED=0
usher=${USHER_CLIENTS_BINARY:-$work/usher}
[ "$usher" != "$work/usher" ] || go build -trimpath -o "$usher" ./cmd/usher
go build -trimpath -o "$work/clients" ./scripts/e2e/clients
printf 'usher %s, %s\n' "$(git describe --always --dirty 2>/dev/null || echo 'of a tree without git')" "$(date -u +%F)"
for part in ${only//,/ }; do
  printf '\n== %s\n' "$part"
  "part_$part"
  close_browser
  stop_cluster
done
printf '\n%s\n' "$([ "$failures" = 0 ] && echo "clients/run.sh: passed" || echo "clients/run.sh: $failures checks FAILED")"
[ "$failures" = 0 ]
