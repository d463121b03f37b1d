#!/usr/bin/env bash
# Checks that apps keep what they save, on three Debian machines with the shipped units: a Shiny form with uploads, a Streamlit app
# with an open SQLite database, and a FastAPI app that saves at its exit. Users add entries during a deployment, a rollback, drains and
# reboots. At the end, it reports what a power cut loses. It needs root, debootstrap, micromamba and a cgroup2 mount.
#
#   ./scripts/e2e/appdata/run.sh    with a binary built from this tree, or the one that USHER_BINARY names
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/machines.sh
. "$(dirname "$0")/../../kit/machines.sh"
cd "$(dirname "$0")/../../.."

here=scripts/e2e/appdata
apps=(form ledger notes)

healthy() { [ "$(guest "$1" usher node list --output json | grep -c '"health": "healthy"')" = 3 ]; }
user() { "$work/frameworks/bin/python3" "$here/user.py" "$1" "$2" "$work/$2"; }
saved() { [ "$(wc -l <"$work/$1")" -ge "$2" ]; }
home_of() { guest 1 usher library status app-data | awk -v app="$1" '$1 == app { print substr($2, 2) }'; }
process_of() { guest "$(home_of "$1")" usher app log "$1" | grep 'starting version' | tail -n 1; }

show_logs() {
  for n in "${!init[@]}"; do guest "$n" journalctl --no-pager -o cat -u usher -u usher-apps | grep '"document"\|"library"' | tail -n 20; done
  guest 1 usher warning list
  tail -n 20 "$work/errors"
}

start_users() {
  local app
  users=()
  for app in "${apps[@]}"; do
    touch "$work/$app" "$work/$app.run"
    user add "$app" 2>>"$work/errors" &
    users+=($!)
  done
}

stop_users() {
  rm "$work"/*.run
  wait "${users[@]}"
}

# await_entries [COUNT] waits until each app has confirmed some more entries.
await_entries() {
  local app
  local -A before
  for app in "${apps[@]}"; do before[$app]=$(wc -l <"$work/$app"); done
  for app in "${apps[@]}"; do within 180 "$app saves entries" saved "$app" $((before[$app] + ${1:-3})); done
}

# with_users FUNCTION calls the function while users add entries, and then checks that none is missing.
with_users() {
  local app
  step "$1"
  start_users
  await_entries
  "$1"
  await_entries
  stop_users
  for app in "${apps[@]}"; do
    expect "$app has all entries" soon user check "$app"
    tail -n 1 "$work/said"
  done
  expect "nothing is set aside, and no home was lost" fails says 'library_set_aside\|library_home_lost' 1 usher warning list
}

deployment() {
  local app
  echo 'seed,none' >>"$work/n1/root/form/responses.csv"
  for app in "${apps[@]}"; do
    echo "title: Second version" >>"$work/n1/root/$app/usher-app.yaml"
    expect "$app is deployed again" guest 1 usher app deploy "/root/$app"
  done
  expect "the log names the file that was not replaced" says 'has changed.*responses.csv' 1 usher app log form
}

rollback() {
  local app
  for app in "${apps[@]}"; do expect "$app is rolled back" guest 1 usher app rollback "$app"; done
}

drains() {
  local n
  for n in 1 2 3; do
    expect "n$n drains" guest 1 usher node drain "n$n" --deadline 2s
    await_entries
    expect "n$n is activated" guest 1 usher node activate "n$n"
  done
}

# reboots drains no node, and keeps each one off until users have continued elsewhere.
reboots() {
  local n
  for n in 1 2 3; do
    guest "$n" systemctl reboot || true # it may end before it has responded
    wait "${outer[$n]}" 2>/dev/null || true
    await_entries
    power_on "$n"
    expect "n$n returns" retry 120 healthy "$n"
  done
}

agent_restart() {
  local before
  before=$(process_of notes)
  expect "the agent of the home restarts" guest "$(home_of notes)" systemctl restart usher
  await_entries
  expect "the app has kept its process" test "$(process_of notes)" = "$before"
}

restore() {
  local revision
  step restore
  expect "the app notes saves" guest 1 usher app deploy /root/notes
  sleep 10 # until the home has published the file
  revision=$(date -u +%FT%TZ)
  cp "$work/notes" "$work/notes.before"
  start_users
  await_entries
  stop_users
  expect "its data is removed while it runs" guest 1 usher file remove app-data/notes --recursive --yes
  expect "and is gone" soon emptied
  expect "its data is restored while it runs" guest 1 usher file restore app-data/notes --at "$revision" --yes
  mv "$work/notes.before" "$work/notes"
  expect "and is back" soon user check notes
}

emptied() { [[ $(user check notes) =~ \ ([0-9]+)\ of\ ([0-9]+) ]] && [ "${BASH_REMATCH[1]}" = "${BASH_REMATCH[2]}" ]; }

# power_cut APP kills the app's home, and prints what the apps have lost.
power_cut() {
  local n app
  step "power cut at the home of $1"
  start_users
  await_entries 25
  n=$(home_of "$1")
  kill -KILL "${outer[$n]}"
  wait "${outer[$n]}" 2>/dev/null || true
  await_entries
  stop_users
  for app in "${apps[@]}"; do
    expect "$app responds" soon user forget "$app"
    tail -n 1 "$work/said"
  done
  power_on "$n"
  expect "n$n returns" retry 120 healthy "$n"
}

stop_all() {
  rm -f "$work"/*.run
  power_off_all
}

inside() {
  trap 'stop_all 2>/dev/null' EXIT
  touch "$work/errors"
  create_cluster
  for app in "${apps[@]}"; do expect "$app is deployed" guest 1 usher app deploy "/root/$app" --host apps --yes; done
  for event in deployment rollback drains reboots agent_restart; do with_users "$event"; done
  restore
  power_cut form
  power_cut ledger
}

main() {
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  make_image "$here"/{form,ledger,notes}
  unshare --net --mount "$self" --inside "$work"
}

case ${1:-} in
  -h | --help) help ;;
  --boot) boot "$2" "$3" ;;
  --inside) work=$2 && inside ;;
  *) main ;;
esac
