#!/usr/bin/env bash
# Tests usher edge in three network namespaces: users, a DMZ with two edges, and three nodes behind a firewall that drops
# all inbound connections. It needs root, iproute2, nftables, curl and openssl.
#
#   ./scripts/e2e/edge/run.sh    USHER_BINARY may name the binary
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."

outside=203.0.113 dmz=192.0.2
declare -A pids

says() {
  local text
  text=$("${@:2}" 2>&1 | tr -d '\0') || true
  printf '%s\n' "$text"
  grep -Eaq -- "$1" <<<"$text"
}

usher() { ./usher --address "unix:$PWD/n3.sock" "$@"; }
sessions() { usher --output json session list | grep -E '"id": "[0-9a-f]{32}"' | sort; }

# start NAME NAMESPACE COMMAND...
start() {
  ip netns exec "${@:2}" >>"$1.log" 2>&1 &
  pids[$1]=$!
  disown
}

# browser holds curl's options for a user whose DNS lists both edges.
browser=(--silent --show-error --max-time 60 --noproxy '*' --cacert site.pem --cookie jar --header 'Accept: text/html'
  --resolve "*:443:$outside.10,$outside.11" --resolve "*:80:$outside.10")
user() { ip netns exec users curl "${browser[@]}" "$@"; }
status() { user --output /dev/null --write-out '%{http_code} HTTP/%{http_version} %{redirect_url}\n' "$@"; }

make_network() {
  local ns link address
  mount -t tmpfs tmpfs /run # keeps the namespaces' names private
  for ns in users dmz inside; do
    ip netns add "$ns"
    ip -n "$ns" link set lo up
  done
  ip -n dmz link add out type veth peer name out netns users
  ip -n dmz link add in0 type veth peer name in0 netns inside
  while read -r ns link address; do
    ip -n "$ns" address add "$address/24" dev "$link"
    ip -n "$ns" link set "$link" up
  done < <(printf '%s\n' "users out $outside.7" "dmz out $outside."{10,11} "dmz in0 $dmz."{10,11} "inside in0 $dmz.1")
  ip netns exec inside nft 'add table ip firewall; add chain ip firewall input { type filter hook input priority 0; };
    add rule ip firewall input iifname in0 tcp flags & (syn | ack) == syn counter drop'
}

# Only n3 has an engine, and only n1 and n2 connect to the edges, so every request passes two doors.
start_cluster() {
  local n flags
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout site.key -out site.pem -subj /CN=bi.example \
    -addext subjectAltName=DNS:bi.example,DNS:hr.example 2>/dev/null
  ip netns exec inside ./usher init --data-dir n3 --name n3 --bind 127.0.0.1:7003 --advertise 127.0.0.1:7003 | grep -o 'ushj_[a-z0-9_]*' >token
  start engine inside ./clients engine app 3838
  for n in 3 1 2; do
    flags=(--engine none --join 127.0.0.1:7003 --join-token-file token)
    [ "$n" != 3 ] || flags=(--engine app=http://127.0.0.1:3838 --engine hr=http://localhost:3838)
    start "n$n" inside ./usher agent --data-dir "n$n" --name "n$n" --bind "127.0.0.1:700$n" --advertise "127.0.0.1:700$n" --api off \
      --socket "$PWD/n$n.sock" --library-dir "$PWD/libraries$n" --door ":844$n" --door-cert site.pem --door-key site.key "${flags[@]}"
  done
  expect "three nodes form a cluster" soon says '3 of 3 reachable' usher status
}

# start_edge N SECRET-FILE
start_edge() { start "edge$1" dmz ./usher edge --listen "$outside.$1:443" --redirect "$outside.$1:80" --inside "$dmz.$1:14749" --secret-file "$2"; }

settings() {
  local pair
  for pair in "$@"; do usher setting set --yes "${pair%%=*}" "${pair#*=}" >/dev/null; done
  sleep 1 # for the other doors
}

connect_edges() {
  openssl rand -hex 32 >edge.secret
  openssl rand -hex 32 >wrong.secret
  start_edge 10 edge.secret
  start_edge 11 wrong.secret
  {
    usher application add hr --host hr.example --engines hr
    usher setting set edge.secret --file edge.secret
    usher node set n1 --add-tag edge
    usher node set n2 --add-tag edge
  } >/dev/null
  settings "edge.addresses=$dmz.10:14749,$dmz.11:14749" edge.serves=true portal.enabled=true
  expect "the status lists an edge's doors" soon says "$dmz.10:14749 +n1, n2 +-" usher status
  expect "it warns of an edge with a wrong secret" says "no door is connected to the edge $dmz.11" usher status
  expect "the doctor says why" soon says 'different secrets' usher node doctor n1
  expect "that edge serves no user" fails user --resolve "bi.example:443:$outside.11" https://bi.example/
  kill "${pids[edge11]}"
  soon fails kill -0 "${pids[edge11]}" 2>/dev/null
  start_edge 11 edge.secret
  expect "the doors connect once it is corrected" soon says "$dmz.11:14749 +n1, n2 +-" usher status
}

many_connections() {
  user --http1.1 --parallel --parallel-immediate --parallel-max 50 --header 'Connection: close' 'https://bi.example/[1-500]' | grep -c engine=app
}

check_traffic() {
  local version sum
  head -c 100000000 /dev/urandom >upload
  sum=$(sha256sum <upload)
  for version in 1.1 2; do
    expect "a page over HTTP/$version" says "200 HTTP/$version" status "--http$version" --cookie-jar jar https://bi.example/
    expect "a 100 MB upload over HTTP/$version" says "sha256=${sum%% *}" user "--http$version" --upload-file upload https://bi.example/
  done
  expect "the portal" says ^200 status https://bi.example/usher/
  expect "a WebSocket" says 'hello from app' user --http1.1 --header 'Connection: Upgrade' --header 'Upgrade: websocket' \
    --header 'Sec-WebSocket-Version: 13' --header 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==' https://bi.example/ws
  expect "the door knows the user's address" says "$outside.7" usher --output json session list
  expect "500 connections, 50 at a time" says '^500$' many_connections
  expect "plain HTTP is redirected" says '^308 .* https://bi.example/a\?b$' status 'http://bi.example/a?b'
}

is_larger() { [ "$(wc -c <"$1")" -gt "$2" ]; }

# check_outage SECONDS drops all packets between the edges and the doors, while users download, upload and hold a WebSocket.
check_outage() {
  local version transfers=() socket received sum
  sum=$(sha256sum <upload)
  settings door.websocket_ping=1s
  ip netns exec users curl "${browser[@]}" --max-time 300 --no-buffer --http1.1 --header 'Connection: Upgrade' --header 'Upgrade: websocket' \
    --header 'Sec-WebSocket-Version: 13' --header 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==' https://bi.example/echo >frames &
  socket=$!
  for version in 1.1 2; do
    user "--http$version" --max-time 300 --limit-rate 10M --output "down$version" https://bi.example/huge &
    transfers+=($!)
    user "--http$version" --max-time 300 --limit-rate 10M --request POST --upload-file upload --output "up$version" https://bi.example/up &
    transfers+=($!)
  done
  soon is_larger down2 10000000 2>/dev/null

  ip netns exec dmz nft 'add table ip outage; add chain ip outage in { type filter hook input priority 0; };
    add rule ip outage in iifname in0 drop'
  ip netns exec inside nft 'add table ip outage; add chain ip outage in { type filter hook input priority 0; };
    add rule ip outage in iifname in0 drop'
  sleep "$1" &
  transfers+=($!)
  expect "a new user gets an error promptly" says 'curl: \((35|52|56)\)' user --max-time 14 https://bi.example/
  wait "${transfers[-1]}"
  received=$(wc -c <frames)
  ip netns exec dmz nft delete table ip outage
  ip netns exec inside nft delete table ip outage

  wait "${transfers[@]}" || true # The results are checked below.
  for version in 1.1 2; do
    expect "a download over HTTP/$version outlasts $1 s without the link" is_larger "down$version" 99999999
    expect "so does a POST" says "sha256=${sum%% *}" cat "up$version"
  done
  expect "so does a WebSocket" retry 120 is_larger frames "$received"
  kill "$socket"
  rm down1.1 down2 up1.1 up2
}

insider() { ip netns exec inside curl "${browser[@]}" --connect-to ::127.0.0.1:8441 "$@"; }

check_trust() {
  expect "an unpublished application works inside" says engine=app insider https://hr.example/
  expect "it is refused on the HTTP/2 connection of a published one" says '^404 2 0$' user --fail https://bi.example/ --next "${browser[@]}" \
    --header 'Host: hr.example' --output /dev/null --write-out '%{http_code} %{http_version} %{num_connects}\n' https://bi.example/
  usher application set hr --yes --setting edge.serves=true >/dev/null
  expect "it works once it is published" soon says engine=app user https://hr.example/
  settings "door.trusted_networks=$outside.0/24,$dmz.0/24,127.0.0.0/8" user.header=X-User user.source=header
  expect "a request from a trusted address is refused" says '^403$' user --output /dev/null --write-out '%{http_code}\n' \
    --header 'X-User: boss' https://hr.example/
  expect "it has not authenticated anyone" fails says boss usher --output json session list
  insider --header 'X-User: boss' https://hr.example/ >/dev/null
  expect "the same request does inside" says boss usher --output json session list
}

sign_in() {
  local form
  openssl rand -hex 12 | tr -d '\n' >password
  usher user add night --password-file password >/dev/null
  usher provider add own --kind local >/dev/null
  settings sign_in.url=https://bi.example sign_in.provider=own user.source=sign-in
  form=$(user --cookie-jar jar --output /dev/null --write-out '%{redirect_url}' https://bi.example/)
  expect "a sign-in" user --fail --cookie-jar jar --data username=night --data-urlencode password@password "$form"
  expect "the user reaches the engine" says engine=app user --cookie-jar jar https://bi.example/
}

# browse requests pages until the file "stop" exists. Like a browser, it repeats a request once if its connection breaks.
browse() { until [ -e stop ]; do status --retry 1 --retry-all-errors https://bi.example/ 2>/dev/null || true; done >>results; }
has_results() { [ "$(wc -l <results)" -ge "$1" ]; }

kill_under_load() {
  local before victim
  before=$(sessions)
  touch results
  for _ in 1 2 3 4; do browse & done
  for victim in n1 edge10 ''; do
    soon has_results $(($(wc -l <results) + 100))
    sleep 1.5 # so that a request and its repetition do not meet both failures
    [ -z "$victim" ] || kill -KILL "${pids[$victim]}"
  done
  touch stop
  wait
  expect "none of $(wc -l <results) requests fails while a door and an edge are killed" fails grep -v ^200 results
  expect "the sessions are still the same" test "$(sessions)" = "$before"
  expect "the status warns of the dead edge" soon says "no door is connected to the edge $dmz.10" usher status
}

everything_shown() {
  usher setting list && usher setting export --all && usher cluster export && usher --output json audit list &&
    usher debug --data-dir n3 --seconds 1 --output-file debug.tar.gz && tar -xzOf debug.tar.gz && cat ./*.log
}

check_isolation() {
  expect "the edges have never connected inward" says 'packets 0 ' ip netns exec inside nft list ruleset
  ip netns exec dmz curl --silent --noproxy '*' --max-time 1 "https://$dmz.1:8442/" || true
  expect "the firewall would have counted that" says 'packets [1-9]' ip netns exec inside nft list ruleset
  expect "settings, exports, the audit log, a debug file and the logs" everything_shown
  mv said shown
  expect "none contains the secret" fails grep -qFf edge.secret shown
}

case ${1:-} in -h | --help) help && exit ;; esac
if [ "${1:-}" = --isolated ]; then
  work=$2
  cd "$work"
  umask 077
  make_network
  start_cluster
  connect_edges
  check_traffic
  check_outage 15
  check_outage 50
  check_trust
  sign_in
  kill_under_load
  check_isolation
else
  dir=$(mktemp -d)
  trap 'rm -rf "$dir"' EXIT
  go build -trimpath -o "$dir" ./cmd/usher ./scripts/e2e/clients
  [ -z "${USHER_BINARY:-}" ] || cp "$USHER_BINARY" "$dir/usher"
  # All processes and networks end with these namespaces.
  unshare --net --mount --pid --mount-proc --fork --kill-child scripts/e2e/edge/run.sh --isolated "$dir"
fi
