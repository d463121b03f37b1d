# shellcheck shell=bash disable=SC2154 # its callers set $work
# Functions that the test and release scripts share. The scripts for operators use scripts/lib.sh instead, which ships
# with them. Source this file before changing the directory, because $0 may be a relative path.

self=$(cd "$(dirname "$0")" && pwd)/${0##*/}

# script is the name in messages: sim.sh, or samba/run.sh for a script that is named after its folder.
script=${self##*/}
[ "$script" != run.sh ] || script=${self#"${self%/*/*}"/}

# help prints the comment at the top of the script. A script may define its own.
help() { sed -n '1d; /^# shellcheck/q; /^#/!q; s/^# \{0,1\}//p' "$self"; }

# die MESSAGE [CODE] ends a script that cannot go on.
die() {
  printf '%s: %s\n' "$script" "$1" >&2
  exit "${2:-1}"
}

usage_error() { die "$1"$'\n'"next: see $script --help" 2; }

step() { printf -- '-- %s (%d s so far)\n' "$*" "$SECONDS"; }

# show_logs prints what may explain a failure. A script whose logs are elsewhere defines its own.
show_logs() { tail -n 12 "$work"/*.log; }

# fail MESSAGE... ends a test whose check has failed.
fail() {
  show_logs >&2 || true
  printf 'FAILED: %s\n' "$*" >&2
  exit 1
}

# expect WHAT COMMAND... ends the test unless the command succeeds. It keeps the command's output in $work/said.
expect() {
  "${@:2}" >"$work/said" 2>&1 || fail "$1"$'\n'"$(tail -n 30 "$work/said")"
  printf 'ok: %s\n' "$1"
}

# fails COMMAND... succeeds if the command fails.
fails() { ! "$@"; }

# retry SECONDS COMMAND... repeats the command until it succeeds, and returns 1 once the time is up.
retry() {
  local deadline=$((SECONDS + $1))
  until "${@:2}"; do
    [ "$SECONDS" -le "$deadline" ] || return 1
    sleep 0.2
  done
}

# soon COMMAND... is retry with a limit that only guards against a hang.
soon() { retry 60 "$@"; }

# within SECONDS WHAT COMMAND... ends the test unless the command succeeds in time. The command may put what it saw into $seen.
within() { retry "$1" "${@:3}" || fail "not within $1 s: $2${seen:+; last seen: $seen}"; }
