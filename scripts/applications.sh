#!/usr/bin/env bash
# Applications that people run, behind the doors, with users who sign in. See --help.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source-path=SCRIPTDIR source=debian.sh
. scripts/debian.sh

help() {
  cat <<'TEXT'
applications.sh: two people at the built-in engine, Jupyter and Shiny, each at a host of its own

Usage:
  applications.sh
  applications.sh --only placement

Three agents and a provider run on loopback. Ada signs in once with Chromium, runs a cell of a notebook and clicks in
Shiny, whose page's door and agent are restarted meanwhile. Ben tries to open what only Ada may, and Ada claims to be
somebody else. Then she signs out at one host, and everything that she has open must end at all of them.

--only placement runs another trial, which is not part of the default run and needs only Shiny. Of three Shiny
processes, one computes and one has a machine that is short of memory. At least 90 % of 40 new users must go to the
third, and a warning must name the engine that is short of memory. When the third computes too, new users must still
be admitted, and no longer all go there. It takes a little over a minute and keeps up to two cores busy.

Programs are those on PATH: chromium, jupyter-lab and shiny (for Python). If one of the last two is missing, and
micromamba is there, both are installed from conda-forge into the cache, in the versions that
scripts/applications/conda.txt pins. A program that is not available is reported as skipped.
About a minute. USHER_BINARY names a binary to try instead of one built from this tree.
Exit codes: 0 all is as it should be, 1 it is not, 2 usage.
TEXT
}

trial=()
case "${1:-} $#" in
  "-h "* | "--help "*) help && exit ;;
  " 0") ;;
  *)
    [ "$*" = "--only placement" ] ||
      { printf 'applications.sh: wrong arguments: %s\nnext: see applications.sh --help\n' "$*" >&2 && exit 2; }
    trial=(--placement)
    ;;
esac
[ "$(uname -s)" = Linux ] || { printf 'SKIPPED: applications.sh needs Linux\n' && exit; }

# find_applications adds Jupyter and Shiny to the end of PATH: with them come a Python and much else.
find_applications() {
  local pins=scripts/applications/conda.txt own new
  own=$cache/applications-$(cksum <"$pins" | cut -d ' ' -f 1)
  if type -P jupyter-lab shiny >/dev/null || ! type -P micromamba >/dev/null; then return; fi
  if [ ! -e "$own" ]; then
    mkdir -p "$cache"
    new=$(mktemp -d "$own.XXXXXX") # where it stays: its programs know their directory by name
    if ! timeout --foreground 900 micromamba create -q -y -p "$new" -c conda-forge --file "$pins" >&2; then
      rm -rf "$new"
      return
    fi
    ln -s "${new##*/}" "$own" # whole, or not there
  fi
  PATH=$PATH:$own/bin
}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
build_usher -tags ''
CGO_ENABLED=0 go build -trimpath -o "$work/applications" ./scripts/applications
find_applications
mkdir "$work/run"
"$work/applications" --binary "$binary" --dir "$work/run" "${trial[@]}" &
program=$!
trap 'kill "$program" 2>/dev/null || true' INT TERM # it ends what it has started, and then we end
while code=0 && { wait "$program" || code=$?; } && kill -0 "$program" 2>/dev/null; do :; done
exit "$code"
