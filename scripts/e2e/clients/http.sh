# shellcheck shell=bash
# curl, nghttp, h2load and h2spec at three doors. Sourced by clients/run.sh.
# shellcheck disable=SC2154

engine_echo() { exec "$work/clients" engine "n$1" "$2"; }

# fetch FLAG... URL writes the body to $cluster/body, the headers to $cluster/head, and curl's trace to $cluster/trace.
fetch() {
  rm -f "$cluster/head" "$cluster/body"
  : >"$cluster/head"
  curl -sSv -m 20 -b "$cluster/jar" -c "$cluster/jar" -D "$cluster/head" -o "$cluster/body" "$@" 2>"$cluster/trace" ||
    printf 'curl: exit code %s\n' $? >"$cluster/body"
}

# owner prints the node whose engine sent the last response.
owner() { sed -n 's/^[Xx]-[Uu]sher-[Nn]ode: *\([a-z0-9]*\).*/\1/p' "$cluster/head" | tail -n 1; }

# status prints the final status of the last response, ignoring an interim 100.
status() { sed -n 's/^HTTP\/[0-9.]* \([0-9]*\).*/\1/p' "$cluster/head" | tail -n 1; }

sum_of() { sha256sum "$1" | cut -d ' ' -f 1; }

body_has() { grep -q -- "$1" "$cluster/body"; }

trace_has() { grep -q -- "$1" "$cluster/trace"; }

# through_all_doors SCHEME FLAG... checks that one cookie jar leads to the same engine at every door.
through_all_doors() {
  local scheme=$1 first n
  fetch "${@:2}" "$scheme://${doors[1]}/"
  first=$(owner)
  check "the first request, through n1, opens a session on ${first:-nobody}" [ -n "$first" ]
  for n in 1 2 3 2; do
    fetch "${@:2}" "$scheme://${doors[n]}/"
    check "with the cookie jar through n$n: 200 of $first" [ "$(status) $(owner)" = "200 $first" ]
  done
}

part_curl() {
  need curl:curl || return 0
  note "$(curl --version | head -n 1 | cut -d ' ' -f 1-3)"
  engine=echo
  start_cluster http
  through_all_doors http
  local url=http://${doors[2]} first length
  first=$(owner)
  head -c 3000000 /dev/urandom >"$cluster/data"
  length=$(sum_of "$cluster/data")

  fetch --data-binary "@$cluster/data" -H 'Expect:' "$url/"
  check "POST of 3 MB arrives whole at $first" body_has "engine=$first method=POST bytes=3000000 length=3000000 sha256=$length"
  fetch --data-binary "@$cluster/data" -H 'Expect: 100-continue' --expect100-timeout 15 "$url/"
  check "POST with Expect: the door says 100" trace_has '^< HTTP/1.1 100'
  check "and the body arrives whole" body_has "engine=$first method=POST bytes=3000000 length=3000000 sha256=$length"
  fetch --data-binary "@$cluster/data" -H 'Transfer-Encoding: chunked' -H 'Expect:' "$url/"
  check "chunked POST of unknown length" body_has "engine=$first method=POST bytes=3000000 length=-1 sha256=$length"
  fetch -T - "$url/upload" <"$cluster/data"
  check "PUT from standard input, chunked" body_has "engine=$first method=PUT bytes=3000000 length=-1 sha256=$length"
  fetch -I "$url/"
  check "HEAD: 200 and no body" [ "$(status) $(owner)" = "200 $first" ]
  fetch --http1.0 "$url/"
  check "HTTP/1.0" [ "$(status) $(owner)" = "200 $first" ]

  local made
  made=$(curl -sS -b "$cluster/jar" -o /dev/null -o /dev/null -o /dev/null -w '%{num_connects} ' "$url/a" "$url/b" "$url/c")
  check "keep-alive: three requests over one connection (connections made: $made)" [ "$made" = "1 0 0 " ]

  websocket_by_curl "$first"
}

# websocket_by_curl OWNER
websocket_by_curl() {
  local url=${doors[2]}/ws
  fetch -N --http1.1 -H 'Connection: Upgrade' -H 'Upgrade: websocket' -H 'Sec-WebSocket-Version: 13' \
    -H 'Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==' "http://$url"
  check "the handshake of a WebSocket by hand: 101, RFC 6455's own Sec-WebSocket-Accept" grep -qi '^sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=' "$cluster/head"
  check "and the engine's greeting follows" grep -qa "hello from $1" "$cluster/body"
  if curl --version | grep '^Protocols:' | grep -qw ws; then
    fetch "ws://$url"
    check "curl's own ws://" grep -qa "hello from $1" "$cluster/body"
  else
    note "this curl is built without ws://, like that of Debian 12, so only the handshake above was checked"
  fi
}

part_h2() {
  need curl:curl nghttp2-client:nghttp nghttp2-client:h2load || return 0
  note "$(nghttp --version), $(h2load --version)"
  engine=echo
  start_cluster https --door-tls internal
  on 1 cluster ca >"$cluster/ca.pem"
  through_all_doors https --cacert "$cluster/ca.pem" --http2
  check "curl spoke HTTP/2, with the certificate verified by 'usher cluster ca'" grep -q '^HTTP/2 200' "$cluster/head"
  local first n cookie made
  first=$(owner)
  head -c 3000000 /dev/urandom >"$cluster/data"
  fetch --cacert "$cluster/ca.pem" --http2 --data-binary "@$cluster/data" "https://${doors[2]}/"
  check "POST of 3 MB over HTTP/2 arrives whole at $first" body_has "engine=$first method=POST bytes=3000000 length=3000000 sha256=$(sum_of "$cluster/data")"
  fetch --cacert "$cluster/ca.pem" --http2 -T - "https://${doors[2]}/" <"$cluster/data"
  check "PUT without a length over HTTP/2" body_has "engine=$first method=PUT bytes=3000000 length=-1 sha256=$(sum_of "$cluster/data")"

  cookie=$(awk '$6 == "__Host-usher" { print $6 "=" $7 }' "$cluster/jar")
  check "the cookie is __Host-usher" [ -n "$cookie" ]
  for n in 1 2 3; do
    nghttp -nvy -H "cookie: $cookie" "https://${doors[n]}/a" "https://${doors[n]}/b" "https://${doors[n]}/c" >"$cluster/body" 2>&1 || true
    made=$(grep -c ':status: 200' "$cluster/body" || true)
    check "nghttp through n$n: three streams, three times 200 of $first" [ "$made $(grep -ci "x-usher-node: $first" "$cluster/body")" = "3 3" ]
    h2load -n 10000 -c 8 -m 10 -H "cookie: $cookie" "https://${doors[n]}/" >"$cluster/body" 2>&1 || true
    note "$(grep '^finished' "$cluster/body" || echo 'h2load said nothing')"
    check "h2load through n$n: $(grep '^requests:' "$cluster/body" | cut -d ' ' -f 2-)" body_has '^requests: 10000 total, 10000 started, 10000 done, 10000 succeeded, 0 failed, 0 errored, 0 timeout'
    check "and $(grep '^status' "$cluster/body")" body_has '^status codes: 10000 2xx, 0 3xx, 0 4xx, 0 5xx'
  done
}

# part_h2spec uses h2spec from PATH, or installs it with Go.
part_h2spec() {
  local h2spec n failed
  h2spec=$(command -v h2spec) || {
    GOBIN=$work go -C scripts/e2e/clients/h2spec install tool || skip "h2spec cannot be installed" || return 0
    h2spec=$work/h2spec
  }
  engine=echo
  start_cluster https --door-tls internal
  for n in 1 2; do
    "$h2spec" --tls --insecure --strict --timeout 5 --host "${doors[n]%:*}" --port "${doors[n]##*:}" >"$cluster/body" 2>&1 || true
    failed=$(sed -n '/^Failures:/,$p' "$cluster/body" | head -n 40)
    check "h2spec at n$n: $(grep ' tests, ' "$cluster/body" || echo 'says nothing')" body_has '[1-9][0-9]* tests, [1-9][0-9]* passed, 0 skipped, 0 failed'
    [ -z "$failed" ] || printf '%s\n' "$failed"
  done
}
