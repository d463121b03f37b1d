# shellcheck shell=bash disable=SC2154 # run.sh sets the variables
# The parts "nginx" and "restarts" of run.sh. Their servers and nginx run on the third machine. Each case removes its application again,
# because a node has at most 16 engines.

mirror=http://10.0.0.3:8101

# start_mirror PORT GUNICORN-OPTIONS SYSTEMD-OPTION...
start_mirror() {
  guest 3 systemd-run --quiet --collect --unit "mirror-$1" --setenv "GUNICORN_CMD_ARGS=$2" "${@:3}" \
    gunicorn --chdir /root --bind "10.0.0.3:$1" mirror
}

add_application() { expect "$1 is added" guest 1 usher application add --yes "$@"; }
remove_application() { expect "$1 is removed" guest 1 usher application remove --yes "$1"; }

# result_at PROXY URL OPTION... prints what a user gets: the status, where a redirect leads, the server's cookie, and a successful body.
result_at() {
  local said status
  said=$(guest 3 curl --silent --max-time 20 --path-as-is --connect-to "::$1:8080" --output /run/body --dump-header /run/head \
    --write-out '%{http_code} %{redirect_url}' "${@:3}" "$2")
  status=${said%% *}
  case $status in
    2*) echo "$status $(guest 3 cksum /run/body)" ;;
    3*) echo "redirect${said#"$status"} $(guest 3 grep -i '^set-cookie: own=' /run/head | tr -d '\r')" ;;
    *) echo "$status" ;;
  esac
}

# same WANT URL OPTION... fails unless both nodes give the result of nginx, which begins with WANT.
same() {
  local theirs ours n
  theirs=$(result_at 10.0.0.3 "${@:2}")
  [[ $theirs == "$1"* ]] || fail "$2: nginx gives '$theirs', want $1"
  for n in 1 2; do
    ours=$(result_at "10.0.0.$n" "${@:2}")
    [ "$ours" = "$theirs" ] || fail "$2: n$n gives '$ours', and nginx '$theirs'"
  done
}

serves() { [[ $(result_at 10.0.0.1 "$@") == 200* && $(result_at 10.0.0.2 "$@") == 200* ]]; }

compare_any_host() {
  add_application any --host '*' --prefix /any/ --engine "$mirror"
  expect "both nodes serve it" soon serves http://10.9.9.9:8080/any/
  same 200 http://10.9.9.9:8080/any/page?a=b
  same 200 http://whatever.example.org:8080/any/
  same 404 http://whatever.example.org:8080/other

  # A host with a name of its own gets nothing from it.
  add_application named-one --host prefix.example.com --prefix /sales/ --engine "$mirror"
  expect "both nodes serve that" soon serves http://prefix.example.com:8080/sales/
  same 404 http://prefix.example.com:8080/any/
  remove_application named-one
  remove_application any
}

compare_files() {
  local site=$work/n3/root/site at=http://files.example.com:8080/docs name
  mkdir -p "$site/www/guide" "$site/www/bare"
  for name in secret.txt www/index.html www/guide/index.html 'www/bare/a ü.txt' www/.env; do echo "$name" >"$site/$name"; done
  head -c 10M /dev/urandom >"$site/www/large.bin"
  cp -r "$site" "$work/n1/root"

  # Only the first node has a replica, so the second forwards.
  expect "n1 gets a tag" guest 1 usher node set n1 --tags files
  expect "the library is added" guest 1 usher library add site --tag files
  expect "adding the application asks" fails guest 1 usher application add files --host files.example.com --engine library:site/www
  add_application files --host files.example.com --prefix /docs/ --engine library:site/www
  expect "the files are published" guest 1 usher file put /root/site site
  expect "both nodes serve them" soon serves "$at/"

  for name in '' guide/ bare/a%20%C3%BC.txt large.bin; do same 200 "$at/$name"; done
  for name in missing .env ../secret.txt INDEX.html; do same 404 "$at/$name"; done
  same 206 "$at/large.bin" --range 5000000-5000099
  same redirect "$at/guide"
  same 405 "$at/index.html" --data a
  remove_application files
}

compare_prefix() {
  local at=http://prefix.example.com:8080/sales
  add_application prefix --host prefix.example.com --prefix /sales/ --engine "$mirror" \
    --setting door.strip_prefix=true --setting door.engine_prefix=/reports/
  expect "both nodes serve it" soon serves "$at/"
  same 200 "$at/"
  same 200 "$at/a%20b/c?d=e"
  same "redirect $at/home Set-Cookie: own=1; Path=/sales/" "$at/login"
  same 400 "$at/../../admin"
  remove_application prefix
}

compare_basic() {
  local at=http://basic.example.com:8080/ token proxy
  add_application basic --host basic.example.com --engine "$mirror" --setting user.source=sign-in --setting door.https=false
  token=$(guest 1 usher user-token create ada --application basic --quiet)
  echo "ada:{PLAIN}$token" >"$work/n3/root/passwords"
  expect "both nodes serve it" soon serves "$at" --user "ada:$token"

  same 200 "$at" --user "ada:$token"
  same 401 "$at" --user "ada:${token}x"
  same 401 "$at"

  # Wget and Git send their password only after a challenge.
  for proxy in 10.0.0.3 10.0.0.1; do
    expect "Wget gets in at $proxy" says '^/ anonymous$' 3 wget -qO- --user ada --password "$token" --header 'Host: basic.example.com' \
      "http://$proxy:8080/"
  done
  remove_application basic
}

compare_self_signed() {
  local name
  for name in own other; do
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost \
      -keyout "$work/n3/root/$name.key" -out "$work/n3/root/$name.pem" 2>/dev/null
    cp "$work/n3/root/$name.pem" "$work/n1/root"
  done
  start_mirror 8102 '--certfile /root/own.pem --keyfile /root/own.key'
  expect "the server responds" soon guest 3 curl --silent --fail --insecure https://10.0.0.3:8102

  expect "another certificate does not do" fails guest 1 usher application add secure --yes --host secure.example.com \
    --engine https://10.0.0.3:8102 --engine-ca /root/other.pem
  add_application secure --host secure.example.com --engine https://10.0.0.3:8102 --engine-ca /root/own.pem
  expect "both nodes serve it" soon serves http://secure.example.com:8080/
  same 200 http://secure.example.com:8080/page
  remove_application secure
}

run_nginx() {
  local case
  [ "$1" = usher ] || return 0
  start_mirror 8101 ''
  expect "nginx starts" guest 3 systemctl start nginx
  expect "the server responds" soon responds 10.0.0.3:8101

  for case in any_host files prefix basic self_signed; do
    step "usher beside nginx: $case"
    "compare_$case"
  done
  guest 3 systemctl stop nginx 'mirror-*'
}

# restart_gracefully SECONDS restarts Gunicorn during a request of that length. Its socket stays open until then, so other requests queue.
restart_gracefully() {
  local at=http://restart.example.com:8080 pids=() report='%{http_code} %{time_total} %header{x-usher-error}' i statuses longest
  local ask=(guest 3 curl --silent --max-time 60 --output /dev/null --connect-to ::10.0.0.100:8080)
  step "usher: Gunicorn restarts during a request of $1 s"
  expect "both nodes serve it" soon serves "$at/"
  "${ask[@]}" --cookie-jar /run/jar "$at/"
  : >"$work/queued"

  "${ask[@]}" --cookie /run/jar --write-out '%{http_code} 0\n' "$at/sleep?$1" >>"$work/queued" &
  pids+=($!)
  sleep 0.5
  guest 3 systemctl restart --no-block mirror-8103

  # A user with a session and a new one ask for a page every half second, until the server is back.
  for ((i = 0; i < 2 * ($1 + 4); i++)); do
    sleep 0.5
    "${ask[@]}" --cookie /run/jar --write-out "$report, request $i of the session\n" "$at/" >>"$work/queued" &
    pids+=($!)
    "${ask[@]}" --write-out "$report, new user $i\n" "$at/" >>"$work/queued" &
    pids+=($!)
  done
  wait "${pids[@]}" || true # The statuses tell.

  statuses=$(cut -d ' ' -f 1 "$work/queued" | sort | uniq -c | xargs)
  longest=$(cut -d ' ' -f 2 "$work/queued" | sort -n | tail -n 1)
  echo "usher, a restart during a request of $1 s: count and status $statuses; longest wait $longest s" | tee -a "$work/results"
  [ "$statuses" = "${#pids[@]} 200" ] || fail "the restart has failed requests: $(grep -v ^200 "$work/queued")"
  [ "${longest%.*}" -ge $(($1 - 1)) ] || fail "no request has queued"
}

run_restarts() {
  [ "$1" = usher ] || return 0
  start_mirror 8103 '--workers 2' --property KillMode=mixed --property 'ExecStartPre=/bin/sleep 2'
  expect "the server responds" soon responds 10.0.0.3:8103
  add_application restart --host restart.example.com --engine http://10.0.0.3:8103

  restart_gracefully 4
  restart_gracefully 16 # The probes then time out in the queue too.
  remove_application restart
  guest 3 systemctl stop mirror-8103
}
