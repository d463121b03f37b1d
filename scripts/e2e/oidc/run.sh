#!/usr/bin/env bash
# Tests sign-in and sign-out with a third-party OpenID Connect provider. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."
# shellcheck source=scripts/kit/debian.sh
. scripts/kit/debian.sh

help() {
  cat <<'TEXT'
oidc/run.sh: sign users in and out with npm's oidc-provider

Usage:
  oidc/run.sh             needs Node.js 26, npm and curl

Runs oidc-provider and a demonstration of three agents on loopback.
scripts/e2e/oidc/package-lock.json pins its version and those of its dependencies.
Ada signs in with two browsers, and Ben is refused. When Ada signs out at the provider in one browser, back-channel
logout must sign that browser out at every door. Takes a minute on two idle cores. Set USHER_BINARY to test an existing
binary instead of building one.

Exit codes: 0 passed, 1 failed, 2 usage error.
TEXT
}

has_line() { [ "$(wc -l <"$1")" -gt 0 ]; }

start_cluster() {
  build_usher -tags ''
  export TMPDIR=$work # keeps "demo env" from finding other running demos
  : >"$work/demo.json"
  "$binary" demo --output json >"$work/demo.json" 2>"$work/demo.log" &
  started+=($!)
  within 180 'the cluster starts' has_line "$work/demo.json"
  eval "$("$binary" demo env)"
  read -ra doors < <(node -p 'JSON.parse(fs.readFileSync(0)).nodes.map(n => n.door).join(" ")' <"$work/demo.json")
  site=${doors[0]%/}
}

start_provider() {
  cp scripts/e2e/oidc/package.json scripts/e2e/oidc/package-lock.json "$work"
  npm ci --prefix "$work" --loglevel=error --ignore-scripts --no-audit --no-fund
  cat >"$work/provider.mjs" <<'JS'
import http from 'node:http';
import Provider from 'oidc-provider';

const site = process.argv[2], logout = `${site}/usher/sign-in/logout`;
const server = http.createServer().listen(0, '127.0.0.1', () => {
  const issuer = `http://127.0.0.1:${server.address().port}`;
  const provider = new Provider(issuer, {
    clients: [{
      client_id: 'usher', client_secret: 'secret', redirect_uris: [`${site}/usher/sign-in/callback`],
      backchannel_logout_uri: logout, backchannel_logout_session_required: true,
    }],
    features: { backchannelLogout: { enabled: true } },
    // By default, the provider calls no address on loopback, where this test's door is.
    fetch: (url, options) => fetch(url, String(url) === logout ? { ...options, dispatcher: undefined } : options),
    claims: { openid: ['sub'], profile: ['preferred_username', 'groups'] },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, preferred_username: sub, groups: [sub === 'ada' ? 'finance' : 'guests'] }) }),
  });
  provider.on('backchannel.error', (_, err) => console.error(err));
  server.on('request', provider.callback());
  process.stdout.write(`${issuer}\n`);
});
JS
  : >"$work/provider.out"
  node "$work/provider.mjs" "$site" >"$work/provider.out" 2>"$work/provider.log" &
  started+=($!)
  within 60 'the provider starts' grep -q '^http://' "$work/provider.out"
  issuer=$(grep '^http://' "$work/provider.out")
}

# browse BROWSER ARGUMENT... follows redirects, sets $status and $at (the final URL), and saves the page in $work/page.
browse() {
  local said
  said=$(curl -sSL --noproxy '*' --max-time 30 -b "$work/$1.jar" -c "$work/$1.jar" -H 'Accept: text/html' -o "$work/page" -w '%{http_code} %{url_effective}' "${@:2}")
  status=${said%% *} at=${said#* }
}

# sign_in BROWSER USER STATUS: fills in the provider's two forms.
sign_in() {
  browse "$1" "$site/?from=$1"
  [[ $at = "$issuer"/* ]] || die "$2 is not redirected to the provider, and gets $status at $at"
  browse "$1" "$at" -d "prompt=login&login=$2&password=any"
  browse "$1" "$at" -d prompt=consent
  [ "$status" = "$3" ] || die "$2 gets $status at $at, and not $3"
}

sign_out_of_provider() {
  browse "$1" "$issuer/session/end"
  browse "$1" "$issuer/session/end/confirm" -d "logout=yes&xsrf=$(sed -n 's/.*name="xsrf" value="\([^"]*\)".*/\1/p' "$work/page")"
}

# doors_say BROWSER STATUS [ARGUMENT...] reports whether every door responds with STATUS. Without further curl
# arguments, the request looks like one from a script, not a page load.
doors_say() {
  local door
  for door in "${doors[@]}"; do
    [ "$(curl -sS --noproxy '*' --max-time 30 -b "$work/$1.jar" -o /dev/null -w '%{http_code}' "${@:3}" "$door")" = "$2" ] || return 1
  done
}

run() {
  work=$(mktemp -d) started=()
  trap 'kill "${started[@]}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
  start_cluster
  start_provider
  "$binary" provider add corp --issuer "$issuer" --client-id usher --secret-file - --allow group:finance <<<secret >/dev/null
  "$binary" setting set sign_in.url "$site" >/dev/null
  "$binary" provider test corp
  "$binary" setting set sign_in.provider corp >/dev/null
  "$binary" setting set user.source sign-in >/dev/null
  # The central node creates the key for sign-in cookies shortly after the first provider is added. Until then, doors
  # tell users to try again.
  within 30 'the doors lead to the provider' doors_say nobody 303 -H 'Accept: text/html'

  sign_in desk ada 200
  sign_in phone ada 200
  [ "$at" = "$site/?from=phone" ] || die "Ada comes back to $at"
  doors_say phone 200 || die 'a door does not know Ada'
  echo 'ok  Ada signs in, and every door knows her'
  sign_in guest ben 403
  doors_say guest 401 || die 'a door lets Ben in'
  echo 'ok  Ben, who is not in her group, is refused'
  sign_out_of_provider phone
  within 10 "the provider's logout ends the phone's sign-in" doors_say phone 401
  doors_say desk 200 || die 'the logout has ended her other browser, too'
  echo "ok  the provider's logout ends one of her browsers at every door"
  echo "tried with oidc-provider $(node -p "require('$work/node_modules/oidc-provider/package.json').version")"
}

case ${1:-} in
  '') run ;;
  -h | --help) help ;;
  *) usage_error "unknown argument $1" ;;
esac
