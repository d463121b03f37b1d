#!/usr/bin/env bash
# Tests that every agent option works under the systemd unit's system call filter. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."
# shellcheck source=scripts/kit/debian.sh
. scripts/kit/debian.sh

help() {
  cat <<'TEXT'
sandbox/run.sh: run the agent with every option under the restrictions of the systemd unit

Usage:
  sandbox/run.sh          as root; USHER_BINARY names a binary, otherwise one is built

Reads SystemCallFilter= of scripts/usher.service as systemd does, and lets strace refuse what systemd
would refuse. Agents start with all the flags that `usher agent --help` lists, in a network of their own, and
run a program. They have the unit's capabilities and UMask=, and can write only to their directories and to the
folders of libraries; an engine of another user reads files there, and saves some. systemd itself is not needed.

Exit codes: 0 all works, 1 an option does not work, 2 the command line is wrong.
TEXT
}

# calls_of SET prints the system calls of a set, and of the sets in it.
calls_of() {
  local name
  while read -r name; do
    case $name in
      '' | '#'*) ;;
      @*) [ "$name" = "$1" ] || calls_of "$name" ;;
      *) printf '%s\n' "$name" ;;
    esac
  done < <(systemd-analyze syscall-filter "$1")
}

# refused prints the system calls that the unit denies. Each SystemCallFilter= line adds to the allowed set, or removes
# from it if the line starts with ~.
refused() {
  local line word
  : >"$work/allowed"
  while read -r line; do
    : >"$work/named"
    for word in ${line#\~}; do
      if [[ $word == @* ]]; then calls_of "$word"; else printf '%s\n' "$word"; fi >>"$work/named"
    done
    sort -u "$work/named" -o "$work/named"
    if [[ $line == \~* ]]; then
      comm -23 "$work/allowed" "$work/named" >"$work/next"
    else
      sort -u "$work/allowed" "$work/named" >"$work/next"
    fi
    mv "$work/next" "$work/allowed"
  done < <(sed -n 's/^SystemCallFilter=//p' scripts/usher.service)
  calls_of @default | sort -u - "$work/allowed" -o "$work/allowed"
  calls_of @known | sort -u | comm -23 - "$work/allowed"
}

# of_unit NAME prints a setting of the unit.
of_unit() { sed -n "s/^$1=//p" scripts/usher.service | tail -n 1; }

# confined COMMAND... runs the command with the unit's restrictions. The ? before each name in $filter makes strace
# ignore system calls that it does not know.
confined() {
  local all
  all=-all$(of_unit CapabilityBoundingSet | tr 'A-Z ' 'a-z\n' | sed 's/^cap_/,+/' | tr -d '\n')
  # As with ProtectSystem=strict, all mounts are read-only except the agent's directories and ReadWritePaths=.
  # shellcheck disable=SC2016 # for the inner shell
  exec unshare --mount --propagation private bash -euc '
    for dir in $1; do mount --bind "$dir" "$dir"; done
    for dir in $(findmnt -rno TARGET); do
      case " $1 " in *" $dir "*) continue ;; esac
      case $dir in /dev | /dev/* | /proc | /proc/* | /sys | /sys/*) ;; *) mount -o remount,bind,ro "$dir" ;; esac
    done
    umask "$2"
    exec "${@:3}"' bash "$data $work/run $work/tmp $work/backups $work/srv/usher $work/srv/other" "$(of_unit UMask)" \
    env TMPDIR="$work/tmp" setpriv --reuid nobody --regid nogroup --groups "$group" --inh-caps="$all" --ambient-caps="$all" --bounding-set="$all" --no-new-privs \
    strace -f --seccomp-bpf -qq -o "$work/run/trace" -e "trace=$filter" -e "inject=$filter:error=EPERM" -e signal=none "$@"
}

# try NAME FLAG...: starts the agent with these flags, and runs a program.
try() {
  local name=$1 pid n
  shift
  printf '%s\n' "$@" | sed -n 's/^\(--[a-z-]*\).*/\1/p' >>"$work/tried"
  confined "$binary" agent "$@" >"$work/log" 2>&1 &
  pid=$!
  for ((n = 0; n < 300; n++)); do
    if ask --timeout 2s task run hello --wait >/dev/null 2>&1; then break; fi
    [ -d "/proc/$pid" ] || break
    sleep 0.1
  done
  if ! ask status >"$work/status" 2>&1 || ! ask task history hello | grep -q succeeded; then
    cat "$work/log" "$work/status" "$work/run/trace" >&2
    die "the agent does not work with the options of $name"
  fi
  share "$name" || die "a library does not work with the options of $name"
  save "$name" || die "an engine of another user cannot save to a library with the options of $name"
  kill "$(<"$data/LOCK")" # the agent, not strace
  wait "$pid" || true
  # List the denied system calls that the agent attempted but did not need, with their counts.
  awk -v name="$name" '{ n[$2 ~ /^[a-z0-9_]+\(/ ? substr($2, 1, index($2, "(") - 1) : "other"]++ }
    END { printf "%s: works", name; for (c in n) printf ", without %s (%d)", c, n[c]; print "" }' "$work/run/trace"
}

# engine SCRIPT ARGUMENT... runs the script as an engine would: as another user in the agent's group.
engine() { setpriv --reuid daemon --regid daemon --groups "$group" --bounding-set=-all --inh-caps=-all sh -euc "$1" sh "${@:2}"; }

# share NAME checks that an engine that runs as another user can read and write a library's files.
share() {
  local library file=$work/srv/usher/shared/$1/a.txt
  for library in shared other; do ask library show "$library" >/dev/null 2>&1 || ask library add "$library" >/dev/null || return 1; done
  printf 'of %s\n' "$1" | ask file put - "shared/$1/a.txt" >/dev/null || return 1
  printf 'of %s\n' "$1" | ask file put - other/a.txt >/dev/null || return 1
  # shellcheck disable=SC2016 # for the inner shell
  engine 'grep -q of "$1" "$2" && echo more >>"$1"' "$file" "$work/srv/other/a.txt" && grep -q more "$file"
}

# has PATH TEXT waits until the file PATH in the library "saved" contains TEXT.
has() {
  local n
  for ((n = 0; n < 600; n++)); do
    if ask file get "saved/$1" - 2>/dev/null | grep -q "$2"; then return; fi
    sleep 0.1
  done
  ask library status saved >&2
  printf 'the library does not have %s with %s\n' "$1" "$2" >&2
  return 1
}

# save NAME lets an engine overwrite and create files in a library with mode folder. The cluster must publish them only
# after they are closed, and must be able to replace them later.
save() {
  local dir=$work/srv/usher/saved/$1 writer
  ask library show saved >/dev/null 2>&1 || ask library add saved --mode folder >/dev/null || return 1
  printf 'of %s\n' "$1" | ask file put - "saved/$1/a.txt" >/dev/null || return 1
  # shellcheck disable=SC2016 # for the inner shell
  engine 'exec 9>"$1/open.txt"; echo half >&9; until [ -e "$2" ]; do sleep 0.1; done; echo whole >&9' "$dir" "$work/run/close-$1" &
  writer=$!
  # shellcheck disable=SC2016 # for the inner shell
  engine 'grep -q of "$1/a.txt"; echo more >>"$1/a.txt"; mkdir "$1/new"; echo mine >"$1/new/b.txt"' "$dir" || return 1
  has "$1/a.txt" more && has "$1/new/b.txt" mine || return 1
  if ask file get "saved/$1/open.txt" - >/dev/null 2>&1; then
    printf 'a file was published while it was still open for writing\n' >&2
    return 1
  fi
  touch "$work/run/close-$1"
  wait "$writer" && has "$1/open.txt" whole || return 1
  printf 'theirs\n' | ask file put - "saved/$1/new/b.txt" >/dev/null || return 1
  # shellcheck disable=SC2016 # for the inner shell
  engine 'grep -q theirs "$1/new/b.txt"; echo again >>"$1/new/b.txt"' "$dir" && has "$1/new/b.txt" again
}

ask() { "$binary" --address "unix:$work/run/usher.sock" "$@"; }

inside() {
  local flags data=$work/data
  ip link set lo up
  filter=$(refused | sed 's/^/?/' | paste -sd,)
  install -d -m 0700 -o nobody -g nogroup "$data" "$work/documents" "$work/backups" "$work/tmp"
  install -d -m 0755 -o nobody -g nogroup "$work/run"
  group=$(getent group adm users | head -n 1 | cut -d: -f3)
  printf 'a,b\n1,2\n' >"$work/documents/d.csv"
  "$binary" init --data-dir "$data" --advertise 127.0.0.1 --output json >/dev/null
  # The node's own certificate is as good as any.
  cat "$data/node.crt" >"$work/cert.pem"
  install -m 0600 -o nobody "$data/node.key" "$work/key.pem"
  printf 'a-secret-that-is-long-enough-for-a-cluster\n' >"$work/secret"
  chmod 0755 "$work"
  chown -R nobody "$work/documents"
  printf 'data_dir: %s\n' "$data" >"$work/usher.yaml"
  flags=(
    --config "$work/usher.yaml" --data-dir "$data" --name n1 --snapshot-dir "$work/backups" --bind :14747
    --advertise lo --join 127.0.0.1:1 --join-token-file "$work/secret" --public-name bi.example
    --socket "$work/run/usher.sock" --socket-group "$group" --engine builtin --documents "$work/documents" --engine-health /
    --program 'hello=/bin/echo hello' --log-level debug --stop-timeout 1s
    --library-dir "$work/srv/usher" --library-folder "other=$work/srv/other"
  )
  mkdir -m 0755 "$work/srv"
  "$binary" library prepare "$work/srv/usher" --group "$group"
  "$binary" library prepare "$work/srv/other" --group "$group"
  "$binary" agent --data-dir "$data" --socket "$work/run/usher.sock" --advertise lo --program 'hello=/bin/echo hello' >"$work/log" 2>&1 &
  local first=$! n
  for ((n = 0; n < 100; n++)); do
    if ask task add hello --program hello --every 24h >/dev/null 2>&1; then break; fi
    sleep 0.1
  done
  kill "$first"
  wait "$first" || true
  try plain "${flags[@]}" --door :8080 --api 127.0.0.1:14748 --log-format console --door-proxy-protocol=false \
    --api-tls internal --cluster-secret-file "$work/secret" --bootstrap n1 --log-file "$work/run/usher.log" --engine-log "$work/*.log"
  [ -s "$work/run/usher.log" ] || die "the agent did not write its log file"
  try internal "${flags[@]}" --door :8443 --door-tls internal --door-redirect :8080 --api off --log-format json --dns :5353 \
    --qlik-certificates "$work" --qlik-server-name bi.example --qlik-hook 127.0.0.1:14750 --qlikview-management http://127.0.0.1:9 \
    --qlikview-user 'CORP\usher' --qlikview-password-file "$work/secret" --qlikview-edx-password-file "$work/secret"
  try tls "${flags[@]}" --door :8443 --door-cert "$work/cert.pem" --door-key "$work/key.pem" \
    --api :14748 --api-cert "$work/cert.pem" --api-key "$work/key.pem" --api-name bi.example \
    --engine "app=https://127.0.0.1:9" --engine-probe 'app=HEAD /healthz 200' --engine-process app=app.service \
    --engine-tls-name app=app.example --engine-ignore-cluster --extra-network 192.0.2.0/24 \
    --engine-ca "$data/ca.pem" --engine-secret-file "$work/secret"
  # Fail if the help lists an option that was not tested above. --service is for Windows, and --dev never runs as a service.
  if "$binary" agent --help | grep -oE '^  --[a-z-]+' | tr -d ' ' | sort -u | grep -vxF -e --print-config -e --service -e --dev -f "$work/tried"; then
    die "these options were not tried: add them"
  fi
}

main() {
  case ${1:-} in
    -h | --help) help && exit 0 ;;
    '' | --inside) ;;
    *) usage_error "unknown argument $1" ;;
  esac
  if [ "${1:-}" = --inside ]; then
    work=$2 binary=$2/usher
    inside
    return
  fi
  [ "$(id -u)" -eq 0 ] || die "this needs root"
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  build_usher -tags ''
  [ "$binary" = "$work/usher" ] || cp "$binary" "$work/usher"
  unshare --net --pid --fork --mount-proc "$self" --inside "$work"
}

main "$@"
