# shellcheck shell=bash
# Browsers and gRPC's own library over HTTP/2, at three doors. Sourced by clients/run.sh.
# shellcheck disable=SC2154

# try_page BROWSER... opens try.html in the browser. The page visits each door and posts its results to the engine.
try_page() {
  local n until=$((SECONDS + 180)) said
  local want='protocol=h2 many=300 upload=true download=8388608 cancelled=200 websocket=greeted,true,1000 page=refused'
  on 1 setting set door.access_log_format combined >/dev/null # An engine cannot tell which protocol a WebSocket has used.
  on 1 setting set door.access_log all >/dev/null
  HOME=$cluster "$@" "https://${doors[1]}/try#${doors[2]},${doors[3]}" >"$cluster/browser.log" 2>&1 &
  engines[0]=$! # so that stop_cluster stops the browser too
  until grep -qs "^said ${doors[3]} " "$cluster"/engine?.log || [ "$SECONDS" -ge "$until" ]; do sleep 0.2; done
  for n in 1 2 3; do
    said=$(sed -n "s/^said ${doors[n]} //p" "$cluster"/engine?.log)
    check "through n$n: ${said:-nothing}" [ "$said" = "$want" ]
    check "its WebSocket used HTTP/2" grep -q '"GET /echo HTTP/2' "$cluster/n$n.log"
  done
  check "one engine has served all three" [ "$(grep -l '^said ' "$cluster"/engine?.log | wc -l)" = 1 ]
}

start_secure() {
  start_cluster https --door-tls internal "$@"
  on 1 cluster ca >"$cluster/ca.pem"
}

# trust DIRECTORY creates a certificate store that trusts the cluster's CA.
trust() {
  mkdir -p "$1"
  certutil -N -d "sql:$1" --empty-password
  certutil -A -d "sql:$1" -n usher -t C,, -i "$cluster/ca.pem"
}

part_firefox() {
  need firefox-esr:firefox-esr libnss3-tools:certutil curl:curl || return 0
  note "$(firefox-esr --version)"
  engine=echo
  start_secure
  trust "$cluster/profile"
  printf 'user_pref("%s", %s);\n' network.dns.disabled true network.proxy.type 0 >"$cluster/profile/user.js" # keeps Firefox from contacting other hosts
  try_page firefox-esr --headless --no-remote --profile "$cluster/profile"
}

part_chromium-h2() {
  need chromium:chromium libnss3-tools:certutil curl:curl || return 0
  note "$(chromium --version 2>/dev/null)"
  engine=echo
  start_secure
  trust "$cluster/.pki/nssdb"
  try_page chromium --headless --no-sandbox --no-proxy-server --remote-debugging-port=0 --user-data-dir="$cluster/profile" \
    --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'
}

engine_grpc() { exec /usr/bin/python3 scripts/e2e/clients/grpc_peer.py serve "n$1" "$2"; }

part_grpc() {
  need python3-grpcio:/usr/lib/python3/dist-packages/grpc curl:curl || return 0
  note "gRPC $(/usr/bin/python3 -c 'import grpc; print(grpc.__version__)')"
  engine=grpc
  start_secure --engine-probe grpc
  on 1 setting set door.client_key_header x-client >/dev/null
  sleep 1 # until all doors know
  USHER_ADDRESS=unix:$cluster/n1.sock DRAIN="$(printf %q "$usher") node drain --detach" \
    /usr/bin/python3 scripts/e2e/clients/grpc_peer.py call "$cluster/ca.pem" "${doors[@]}" >"$cluster/body" 2>"$cluster/trace" || cat "$cluster/trace"
  check "a key in the metadata leads to one engine at all doors, $(head -n 1 "$cluster/body")" body_has '^sticky True$'
  check "the engine's status comes through" body_has '^status NOT_FOUND$'
  check "a call at each door streams both ways, also 1 MiB" body_has '^streams True$'
  check "3,000 messages there and back" body_has '^many True$'
  check "the owner drains: open calls go on, and its client may call again" body_has '^drained True True$'
  local others
  others=$(printf 'n%s\n' 1 2 3 | grep -vxF "$(sed -n 's/^owner //p' "$cluster/body")" | paste -sd '|')
  check "new clients get other engines: $(grep '^newcomers' "$cluster/body")" grep -qEx "newcomers( ($others))+" "$cluster/body"
  check "the calls end with OK" body_has '^ends OK$'
}
