#!/usr/bin/env bash
# Forms a cluster from machines on which install.sh has run. See --help.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$here/lib.sh"

help() {
  cat <<'TEXT'
provision.sh: form a cluster from machines on which usher is installed

Usage:
  provision.sh first [--token-out FILE]            on the first machine
  provision.sh token                               on a node: print a join token
  provision.sh join HOST[:PORT]... --token-file FILE    on every other machine
  provision.sh wait NODES                          wait for this many live nodes
  provision.sh start | stop                        start or stop the local agent

"first" runs usher init --start, saves its secrets in a file that only root can
read, and writes a join token for the other machines. "join" runs usher join
--start. Without systemd, both start the agent as a plain process. It is safe to
run them again: a machine that is already a node is started, and waits for other
nodes only with --nodes.

Options:
  --token-out FILE      first: file for the join token (mode 0600). It replaces
                        the one that usher init writes to the secrets file,
                        which otherwise stays valid for 24 hours
  --token-file FILE     join: file with the join token, - for standard input
  --uses N              machines that may join with the token (default 10 for
                        first, 1 for token)
  --ttl DURATION        lifetime of the token (default 1h)
  --replace NODE        token: let the new machine replace this node
  --cluster-name NAME   first: name of the cluster (default usher)
  --secrets-out FILE    first: file for the admin token and recovery key
                        (default /root/usher-init.json, mode 0600)
  --nodes N             first, join: wait for this many nodes (default 1 and 2)
  --timeout SECONDS     time limit for each wait (default 60)
  --root DIR            the same value as for install.sh
  --user NAME           the same value as for install.sh

The address to advertise comes from the configuration: see install.sh --advertise.

Exit codes: 0 success, 1 failure, 2 usage error.
TEXT
}

defaults() {
  command='' arguments=() root_dir='' user=usher timeout=60 init_token_id=''
  token_out='' token_file='' uses='' ttl=1h cluster_name=usher secrets_out='' nodes='' replace=()
}

parse() {
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) help && exit 0 ;;
      --token-out | --token-file | --uses | --ttl | --replace | --cluster-name | --secrets-out | --nodes | --timeout | --root | --user)
        need_value "$1" $#
        option "$1" "$2"
        shift
        ;;
      -*) usage_error "unknown flag $1" ;;
      *) if [ -z "$command" ]; then command=$1; else arguments+=("$1"); fi ;;
    esac
    shift
  done
}

option() {
  case $1 in
    --token-out) token_out=$2 ;;
    --token-file) token_file=$2 ;;
    --uses) uses=$(positive "$1" "$2") ;;
    --ttl) ttl=$2 ;;
    --replace) replace=(--replace "$2") ;;
    --cluster-name) cluster_name=$2 ;;
    --secrets-out) secrets_out=$2 ;;
    --nodes) nodes=$(positive "$1" "$2") ;;
    --timeout) timeout=$(positive "$1" "$2") ;;
    --root) root_dir=$2 ;;
    --user) user=$2 ;;
  esac
}

# positive NAME VALUE prints VALUE if it is a number from 1 to 9999, and otherwise exits with a usage error.
positive() {
  [[ $2 =~ ^[1-9][0-9]{0,3}$ ]] || usage_error "$1: $2 is not a number from 1 to 9999"
  printf '%s\n' "$2"
}

arguments_wanted() {
  [ "${#arguments[@]}" -ge "$1" ] || usage_error "$command needs $3"
  [ "$2" -lt 0 ] || [ "${#arguments[@]}" -le "$2" ] || usage_error "unexpected argument ${arguments[$2]}"
}

need_installed() {
  if [ ! -x "$binary" ] || [ ! -e "$config" ]; then die "usher is not installed here" "run install.sh first"; fi
  getent passwd "$user" >/dev/null || die "user $user does not exist" "run install.sh first, or name the user with --user"
}

# form COMMAND ARGUMENT... runs usher init or usher join, which start the service if there is one.
form() {
  own_data
  env -i PATH="$PATH" timeout --foreground --kill-after=5 "$timeout" "$binary" "$@" --config "$config" --start
}

start_and_wait() {
  start_agent
  [ -z "$nodes" ] || wait_for_nodes "$nodes" "$timeout"
}

first() {
  arguments_wanted 0 0
  if has_identity; then
    say "$data already holds a node; keeping it"
  else
    make_cluster
    nodes=${nodes:-1}
  fi
  if [ -n "$token_out" ] && [ ! -s "$token_out" ]; then nodes=${nodes:-1}; fi # a token needs a quorum
  start_and_wait
  if [ -n "$token_out" ] && [ ! -s "$token_out" ]; then
    (umask 077 && print_token "${uses:-10}" >"$token_out.new")
    mv -f "$token_out.new" "$token_out"
    say "the join token for the other machines is in $token_out"
    if [ -n "$init_token_id" ]; then local_usher join-token revoke "$init_token_id" >/dev/null; fi
  fi
}

# make_cluster runs usher init and saves its output in a private file, so that the secrets reach no terminal or log.
make_cluster() {
  local out=${secrets_out:-$root/root/usher-init.json}
  [ ! -s "$out" ] || die "$out holds the secrets of another cluster" "move it to a safe place, or choose another file with --secrets-out"
  mkdir -p "$(dirname "$out")" # dirname also handles a file name without a slash
  # If only the start fails, the secrets must be kept.
  (umask 077 && form init --cluster-name "$cluster_name" --output json >"$out.new") || has_identity || rm -f "$out.new"
  [ -s "$out.new" ] || die "could not create the cluster; see the error above"
  mv -f "$out.new" "$out"
  init_token_id=$(sed -n 's/^ *"join_token": "ushj_\([^_]*\)_.*/\1/p' "$out")
  say "created a cluster; its admin token and recovery key are in $out"
  [ -n "$token_out" ] || say "the join token in that file is valid for 24 hours: see usher join-token list"
  printf 'next: move that file off this machine, to a safe place\n' >&2
}

print_token() { local_usher join-token create --quiet --uses "$1" --ttl "$ttl" "${replace[@]}"; }

token() {
  arguments_wanted 0 0
  print_token "${uses:-1}"
}

join() {
  arguments_wanted 1 -1 "the address of a node"
  local answer
  if ! has_identity; then
    [ -n "$token_file" ] || usage_error "join needs --token-file"
    [ "$token_file" = - ] || [ -r "$token_file" ] || die "cannot read the token file $token_file" "create one with provision.sh token"
    nodes=${nodes:-2}
  fi
  # With a token, usher also checks that an existing node is in the right cluster.
  if [ "$token_file" = - ] || [ -r "$token_file" ]; then
    answer=$(form join --join-token-file "$token_file" "${arguments[@]}") ||
      die "the join has failed; see the error above" "if the token has expired or is used up, run provision.sh token on a node"
    grep -e ' is a node of ' -e '^warning: ' <<<"$answer" >&2 || true # the rest is about the start
  else
    say "$data already holds a node; keeping it"
  fi
  start_and_wait
}

main() {
  defaults
  parse "$@"
  need_root
  layout "$root_dir"
  case $command in
    '') usage_error "missing command" ;;
    first | token | join | wait | start | stop) need_installed ;;
    *) usage_error "unknown command $command" ;;
  esac
  case $command in
    first | token | join) "$command" ;;
    wait)
      arguments_wanted 1 1 "the number of nodes"
      nodes=$(positive NODES "${arguments[0]}")
      wait_for_nodes "$nodes" "$timeout"
      ;;
    start) arguments_wanted 0 0 && start_agent ;;
    stop) arguments_wanted 0 0 && stop_agent ;;
  esac
}

main "$@"
