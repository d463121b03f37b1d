# shellcheck shell=bash disable=SC2154 # run.sh sets the variables
# The part of run.sh that follows the README's commands for development agents.

as_reader() { setpriv --reuid nobody --regid nogroup --clear-groups env -i -C "$laptop" {HOME,TMPDIR}="$laptop" PATH="$laptop/usr/bin" "$@"; }
reader_sees() { as_reader /bin/sh -c "$1" >"$work/screen" 2>&1 && shows "${@:2}"; }
dev_process() { sed -nE 's/.* is ready, as process ([0-9]+).*/\1/p' "$work/dev-$1.log"; }

# start_dev N COMMAND runs the command, which must become the agent dev-N.
start_dev() {
  : >"$work/dev-$1.log" # Otherwise the check below could find the line of an earlier agent with that name.
  as_reader /bin/sh -c "$2" >"$work/dev-$1.log" 2>&1 &
  expect "$2" soon grep -q "dev-$1 is ready" "$work/dev-$1.log"
  started+=("$(dev_process "$1")")
}

# new_session_on NODE succeeds if a new browser is sent to that node.
new_session_on() { rm -f "$work/cookies" && page_shows 8080 "engine builtin on $1"; }

dev_agents() {
  local n commands laptop=$work/laptop
  mapfile -t commands < <(sed -n '/^## Try it/,/^## Your/{/^usher /p}' README.md)
  expect "the README has four commands" test "${#commands[@]}" = 4
  dpkg-deb -x "$work"/usher_*.deb "$laptop"
  chown nobody "$laptop" && chmod o+x "$work"
  for n in 1 2 3; do start_dev "$n" "${commands[n - 1]}"; done
  expect "${commands[3]}" soon reader_sees "${commands[3]}" 'dev-1 ... central 1/1 ...' 'dev-'{2,3}' ... active voter 1/1 ...'

  expect "a user has a session on the central agent" soon new_session_on dev-1
  expect "North is selected" north_after 8080 '{"select":{"region":["North"]}}'
  sleep 5 # sessions are saved every second, and no page shows when they have been
  expect "that agent is killed" kill -KILL "$(dev_process 1)"
  expect "the session continues at another door" soon page_shows 8090 'dev-1 is down, and your session has survived.'
  expect "North is still selected" north_after 8090 '{}'
  expect "commands find a survivor" soon reader_sees "${commands[3]}" 'using the development agent ...' 'dev-1 ... failed ...'
  expect "the log shows the election" grep 'dev-[23] is the elected central node' "$work/dev-2.log"

  start_dev 1 "${commands[1]}"
  for n in 1 2 3; do kill -INT "$(dev_process "$n")"; done
  expect "Ctrl-C leaves nothing behind" soon fails compgen -G "$laptop/usher-dev-*"
  rm "$work/cookies"
}
