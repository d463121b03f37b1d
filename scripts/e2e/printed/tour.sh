# shellcheck shell=bash disable=SC2154,SC2034 # run.sh sets and reads the variables
# The part of run.sh that follows docs/start/tour.md. It needs no machines.

# in_terminal COMMAND runs a command in this shell, which keeps the reader's variables and functions.
in_terminal() { TMPDIR=$work eval "$1" >"$work/screen" 2>&1 </dev/null; }
terminal_shows() { in_terminal "$1" && shows "${@:2}"; }

# has_lines LINE... succeeds if the screen has exactly these lines.
has_lines() { diff <(printf '%s\n' "$@") <(tr -d '\r' <"$work/screen"); }
terminal_has() { in_terminal "$1" && has_lines "${@:2}"; }

# column_of NODE N prints a column of the node's row on the screen.
column_of() { awk -v node="$1" -v n="$2" '$1 == node { print $n }' "$work/screen"; }

# no_run_is_lost succeeds if the runs on the screen are due every 30 seconds, and one that is due after the kill has succeeded.
no_run_is_lost() {
  local day time state due later='' continued=false
  while read -r day time state _; do
    due=$(date -d "$day $time" +%s)
    [ -z "$later" ] || [ $((later - due)) = 30 ] || return 1
    if [ "$state" = succeeded ] && [ "$due" -gt "$killed_at" ]; then continued=true; fi
    later=$due
  done < <(tail -n +2 "$work/screen")
  "$continued"
}
schedule_continues() { terminal_shows "$@" && no_run_is_lost; }

# tour_command COMMAND OUTPUT... runs a command of the tour, and does what the text around it asks of the reader. Where the output has names
# and figures that differ between runs, it checks what the text says about them.
tour_command() {
  local seen='' node
  case $1 in
    'go run '*) start_demo "$1" && in_terminal "$(grep -m 1 '^  eval ' "$work/demo.log")" ;;
    'visit 18080;'*)
      in_terminal "$1" && home=$(sed -nE '1s/.*(node-.).*/\1/p' "$work/screen") &&
        printf '%s\n' "${@:2}" | sed "s/node-./$home/" | diff - <(tr -d '\r' <"$work/screen")
      ;;
    'usher route explain'*)
      terminal_shows "$1" "$3" && cat "$work/screen" &&
        for node in node-{1,2,3}; do
          [ "$node" = "$home" ] || [ "$(column_of "$node" 5)" -gt "$(column_of "$home" 5)" ] || fail "$node has no more users than $home"
        done
      ;;
    'kill -9 PID')
      central=$(usher central show | sed -n 's/^central *//p')
      killed_at=$(date +%s)
      in_terminal "${1/PID/$(awk -v node="$central" '$1 == node { print $NF }' "$work/demo.log")}" &&
        soon grep -q "$central has failed" "$work/watch.log" && grep -q 'is elected as the central node' "$work/watch.log" &&
        grep -q "$central is suspected" "$work/watch.log"
      ;;
    *'members --watch &') eval "${1%&} >$work/watch.log 2>&1 &" && soon grep -q '^watching 3 nodes' "$work/watch.log" ;;
    'usher members') soon terminal_shows "$@" ;; # a reader would also look again
    'for port '*)
      bash -c "$(sed -n 's/^  start it again: //p' "$work/demo.log")" >"$work/again.log" 2>&1 &
      soon terminal_has "$@"
      ;;
    'usher task history'*) soon schedule_continues "$1" "$2" '... succeeded 1 node-... builtin ... 20000 -' ;;
    *) terminal_shows "$@" ;;
  esac || fail "\$ $1: ${seen:-it failed}"
  printf 'ok: %s\n' "$1"
}

tour() {
  local home central killed_at
  expect "the tour has at most 900 words" test "$(wc -w <docs/start/tour.md)" -le 900
  run_blocks tour_command <docs/start/tour.md
  survive_kill 18080 18090 18100
}
