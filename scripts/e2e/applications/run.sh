#!/usr/bin/env bash
# Tests real applications behind the doors, with signed-in users. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."
# shellcheck source=scripts/kit/debian.sh
. scripts/kit/debian.sh

help() {
  cat <<'TEXT'
applications/run.sh: test two users with the built-in engine, Jupyter and Shiny, each under its own host name

Usage:
  applications/run.sh
  applications/run.sh --only apps|placement

Three agents and an identity provider run on loopback. Ada signs in once with Chromium, runs a notebook cell, and uses
Shiny while her door and Shiny's agent are restarted or paused. Ben tries to open Ada's documents, and Ada tries to
impersonate another user. Finally she signs out at one host, which must close all her connections at every host.

--only apps tests usher engine --apps and session recovery with the apps in docs/examples/apps. Ada opens them from the
portal, and works while they are redeployed and their nodes are drained and killed. It also needs Streamlit and Debian's
r-cran-shiny, and takes about four minutes.

--only placement runs another trial, which is not part of the default run and needs only Shiny. Of three Shiny
processes, one computes and one has a machine that is short of memory. At least 90 % of 40 new users must go to the
third, and a warning must name the engine that is short of memory. When the third computes too, new users must still
be admitted, and no longer all go there. It takes a little over a minute and keeps up to two cores busy.

The script uses chromium, jupyter-lab, shiny and streamlit from PATH. If one of the last three is missing and micromamba is
available, they are installed from conda-forge into the cache, in the versions that scripts/e2e/applications/conda.txt pins.
A program that is not available is reported as skipped.
Takes about a minute. Set USHER_BINARY to test an existing binary instead of building one.
Exit codes: 0 passed, 1 failed, 2 usage error.
TEXT
}

trial=()
case "${1:-} $#" in
  "-h "* | "--help "*) help && exit ;;
  " 0") ;;
  *)
    [ "$*" = "--only placement" ] || [ "$*" = "--only apps" ] || usage_error "wrong arguments: $*"
    trial=("--$2")
    ;;
esac
[ "$(uname -s)" = Linux ] || { printf 'SKIPPED: applications/run.sh needs Linux\n' && exit; }

# find_applications adds Jupyter, Shiny and Streamlit to PATH.
find_applications() {
  local pins=scripts/e2e/applications/conda.txt
  type -P jupyter-lab shiny streamlit >/dev/null || add_conda "applications-$(cksum <"$pins" | cut -d ' ' -f 1)" --file "$pins"
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
build_usher -tags ''
CGO_ENABLED=0 go build -trimpath -o "$work/applications" ./scripts/e2e/applications
find_applications
mkdir "$work/run"
"$work/applications" --binary "$binary" --dir "$work/run" "${trial[@]}" &
program=$!
trap 'kill "$program" 2>/dev/null || true' INT TERM # the program stops its children before this script exits
while code=0 && { wait "$program" || code=$?; } && kill -0 "$program" 2>/dev/null; do :; done
exit "$code"
