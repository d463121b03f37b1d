# shellcheck shell=bash
# Shared by install.sh and provision.sh: file locations, and functions that start, query and stop an agent with or
# without systemd. A script that sources this file must set $user to the account that the agent runs as.
# shellcheck disable=SC2034,SC2154

say() { printf '%s: %s\n' "${0##*/}" "$*" >&2; }

# die WHAT [NEXT [CODE]]
die() {
  say "$1"
  if [ -n "${2:-}" ]; then printf 'next: %s\n' "$2" >&2; fi
  exit "${3:-1}"
}

usage_error() { die "$1" "see ${0##*/} --help" 2; }

# need_value FLAG ARGUMENTS-LEFT exits with a usage error if no value follows the flag.
need_value() { [ "$2" -ge 2 ] || usage_error "$1 needs a value"; }

# make_directory DIR... creates missing directories with mode 0755.
make_directory() { (umask 022 && mkdir -p "$@"); }

# layout ROOT sets the path variables. ROOT is their prefix, and is empty for a normal installation.
layout() {
  root=${1%/}
  case $root in
    '' | /*) ;;
    *) root=$PWD/$root ;;
  esac
  binary=$root/usr/bin/usher
  config_dir=$root/etc/usher
  config=$config_dir/usher.yaml
  unit=$root/etc/systemd/system/usher.service
  apps_unit=$root/etc/systemd/system/usher-apps.service
  needrestart=$root/etc/needrestart/conf.d/usher.conf
  apps_home=$root/var/lib/usher-apps
  data=$root/var/lib/usher
  libraries=$root/srv/usher
  run=$root/run/usher
  socket=$run/usher.sock
  pid_file=$run/usher.pid
  log=$root/var/log/usher.log
}

# systemd_here reports whether systemd can start the unit. It cannot with --root, or in a container that does not run
# systemd.
systemd_here() { [ -z "$root" ] && [ -d /run/systemd/system ] && command -v systemctl >/dev/null; }

# unit_here reports whether systemd knows the unit, from either install.sh or a package.
unit_here() { systemd_here && systemctl cat usher.service >/dev/null 2>&1; }

need_root() {
  [ "$(id -u)" -eq 0 ] || die "this script changes the system and must run as root" "run it again with sudo"
}

# as_user COMMAND... runs the command as the agent's user, with a clean environment. Each program in the chain execs the
# next, so the process ID stays the same.
as_user() {
  local words=(env -i PATH="$PATH" LANG=C.UTF-8) low_port_rights=(--{inh,ambient}-caps=+net_bind_service)

  # Like the unit, keep the secrets of a crashed program from the system's crash handler. A hard limit of 0 may forbid this.
  if prlimit --core=1 true 2>/dev/null; then words+=(prlimit --core=1); fi

  if [ "$user" != root ]; then
    words+=(setpriv --reuid "$user" --regid "$(id -g "$user")" --init-groups)
    # Like the unit, allow ports below 1024. A container may lack the capability.
    if setpriv "${low_port_rights[@]}" true 2>/dev/null; then words+=("${low_port_rights[@]}"); fi
  fi
  exec "${words[@]}" "$@"
}

# own_data makes the agent's user the owner of the data directory, like StateDirectory= in the unit. If the owner
# changes, the directory's contents change owner too.
own_data() {
  local owner
  owner=$(stat -c %u "$data" 2>/dev/null) || owner=''
  install -d -m 0700 -o "$user" -g "$(id -g "$user")" "$data"
  if [ -n "$owner" ] && [ "$owner" != "$(id -u "$user")" ]; then chown -R "$user:$(id -g "$user")" "$data"; fi
}

has_identity() { [ -e "$data/node.crt" ]; }

# running_pid prints the ID of the process that start_background started, if it is still running. It checks the executable,
# because the ID may have been reused.
running_pid() {
  local pid
  [ -s "$pid_file" ] || return 1
  pid=$(<"$pid_file")
  case $(readlink "/proc/$pid/exe" 2>/dev/null) in
    "$binary" | "$binary"*" (deleted)") printf '%s\n' "$pid" ;;
    *) return 1 ;;
  esac
}

agent_runs() {
  if systemd_here; then
    systemctl --quiet is-active usher.service
  else
    running_pid >/dev/null
  fi
}

start_agent() {
  if systemd_here; then
    systemctl --quiet enable usher.service
    systemctl start usher.service || die "the service failed to start" "see journalctl -u usher.service -n 50"
  elif ! agent_runs; then
    start_background
  fi
}

# start_background starts the agent in the background, on machines without systemd.
start_background() {
  local pid n
  install -d -m 0750 -o "$user" -g "$(id -g "$user")" "$run"
  make_directory "${log%/*}"
  own_data
  (as_user setsid "$binary" agent --config "$config") >>"$log" 2>&1 </dev/null &
  pid=$!
  printf '%s\n' "$pid" >"$pid_file"
  for ((n = 0; n < 100; n++)); do # wait until the process has exec'd the agent
    if running_pid >/dev/null; then return; fi
    [ -d "/proc/$pid" ] || break
    sleep 0.05
  done
  agent_ended
}

agent_ended() {
  tail -n 5 "$log" >&2 || true
  die "the agent has exited" "see $log"
}

# stop_agent stops the agent gracefully, with the same timeout as the unit.
stop_agent() {
  if systemd_here; then
    if unit_here; then systemctl stop usher.service; fi
    return
  fi
  local pid n
  pid=$(running_pid) || return 0
  kill -TERM "$pid"
  for ((n = 0; n < 900; n++)); do
    running_pid >/dev/null || return 0
    sleep 0.1
  done
  die "the agent (process $pid) did not stop within 90 s" "see $log"
}

# local_usher COMMAND... runs an usher command against the local agent.
local_usher() { "$binary" --address "unix:$socket" "$@"; }

# number KEY and is_true KEY read one value of indented JSON on standard input.
number() { sed -n "s/^ *\"$1\": \([0-9][0-9]*\),\{0,1\}\$/\1/p" | head -n 1; }
is_true() { grep -q "^ *\"$1\": true,\{0,1\}\$"; }

# voters_of NODES prints the number of voters in a cluster of that size.
voters_of() {
  if [ "$1" -ge 5 ]; then
    echo 5
  elif [ "$1" -eq 4 ]; then
    echo 3
  else
    echo "$1"
  fi
}

# has_nodes NODES reports whether the local agent sees a quorum, at least NODES live nodes, and the voters for that size.
has_nodes() {
  local state alive voters
  state=$(local_usher --timeout 2s --output json status 2>/dev/null) || return 1
  alive=$(number nodes_alive <<<"$state")
  voters=$(number voters <<<"$state")
  is_true quorum <<<"$state" && [ "${alive:-0}" -ge "$1" ] && [ "${voters:-0}" -ge "$(voters_of "$1")" ]
}

# wait_for_nodes NODES SECONDS
wait_for_nodes() {
  local until=$((SECONDS + $2))
  until has_nodes "$1"; do
    if ! systemd_here && ! agent_runs; then agent_ended; fi
    if [ "$SECONDS" -ge "$until" ]; then
      local_usher status >&2 || true
      die "the cluster did not reach $1 live nodes and a quorum within $2 s" "see the log: $(log_hint)"
    fi
    sleep 0.2
  done
}

log_hint() {
  if systemd_here; then echo "journalctl -u usher.service"; else echo "$log"; fi
}
