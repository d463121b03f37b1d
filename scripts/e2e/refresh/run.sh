#!/usr/bin/env bash
# Checks scheduled scripts on three Debian machines with the shipped units. An author with only a token deploys five apps and three reports
# from another machine, and Chromium reads their data. It needs root, debootstrap, micromamba, jq, Chromium and a cgroup2 mount.
#
#   ./scripts/e2e/refresh/run.sh [PART...]    USHER_BINARY may name the binary
#
# The parts are refreshes, which includes a power cut, and live, in which open pages follow 20 runs. The part speed runs only if it is
# named. It measures how long new output takes to be served, and compares 100 MiB with rsync.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/machines.sh
. "$(dirname "$0")/../../kit/machines.sh"
cd "$(dirname "$0")/../../.."

apps=(shiny streamlit markdown quarto notebook)
walls=(wall-shiny wall-dash wall-streamlit) # their scripts are incremental and live
tools=/opt/tools # Quarto needs another pandoc than the frameworks have
tool_packages=(quarto=1.9.38 rsync)

show_logs() { for n in "${!init[@]}"; do guest "$n" journalctl --no-pager -o cat -n 15; done; }
author() { env -i HOME="$work/ada" "$work/image/root/binary" "$@"; }
set_source() { for app in "${@:2}"; do author secret set DATABASE --app "$app" --file - <<<"$1" >/dev/null; done; }

# shows DOOR TEXT APP... checks the apps' pages in Chromium.
shows() {
  local urls=("${@:3}")
  urls=("${urls[@]/#/http://apps.corp.internal:8080/}")
  "$work/refresh" --profile "$work/profile" --door "10.0.0.$1" --text "Data: $2" "${urls[@]/%//}"
}

is_current() { author app show "$1" --output json | jq -e '.refresh.newest as $t | [.nodes[] | select(.data == $t)] | length == 3'; }
has_no_outdated() { author app show "$1" --output json | jq -e '[.nodes[].running[]? | select(.outdated)] == []'; }
is_halfway() { author task output refresh-streamlit | grep -q halfway; }
has_failed() { author app show "$1" --output json | jq -e '.refresh | .last.state == "failed" and (.running | not)'; }

log_in() {
  local names=("${apps[@]}" "${walls[@]}" bulk tiny) fingerprint
  printf '10.0.0.%d admin.corp.internal\n' 1 2 3 >"$work/hosts"
  mount --bind "$work/hosts" /etc/hosts
  guest 1 sh -c 'mkdir /root/first && echo first >/root/first/index.html'
  expect "the administrator sets up apps" guest 1 usher app deploy /root/first --host apps.corp.internal --yes
  expect "the doors serve the API" guest 1 usher console --host admin.corp.internal --private-ca corp.internal
  guest 1 usher token create ada "${names[@]/#/--app=}" --quiet >"$work/token"
  fingerprint=$(guest 1 usher cluster ca --doors --output json | jq -r '[.. | .fingerprint? // empty][0]')
  expect "the author logs in" soon author login admin.corp.internal --token-file "$work/token" --fingerprint "$fingerprint"
}

refreshes() {
  local app
  step "deployments"
  set_source first "${apps[@]}"
  for app in "${apps[@]}"; do expect "the author deploys $app" author app deploy "$work/apps/$app"; done
  expect "the pages have the first data" shows 1 FIRST "${apps[@]}"
  expect "a report hides its script" test "$(curl -so /dev/null -w '%{http_code}' -H 'Host: apps.corp.internal' 10.0.0.1:8080/quarto/refresh.R)" = 404

  step "runs that succeed"
  set_source second "${apps[@]}"
  for app in "${apps[@]}"; do
    expect "the author refreshes $app" author task run "refresh-$app" --follow
    expect "all nodes have it" soon is_current "$app"
  done
  expect "the pages have the new data" shows 2 SECOND "${apps[@]}"

  step "runs that fail"
  set_source broken "${apps[@]}"
  for app in "${apps[@]}"; do
    expect "the run of $app fails" fails author task run "refresh-$app" --follow
    grep -q 'the database does not respond' "$work/said" || fail "the author does not see the error: $(cat "$work/said")"
  done
  expect "the pages keep their data" shows 3 SECOND "${apps[@]}"
  power_cut
}

live() {
  local app
  step "open pages follow an incremental script"
  set_source row "${walls[@]}"
  for app in "${walls[@]}"; do
    expect "the author deploys $app" author app deploy "$work/apps/$app"
    expect "its pages follow 20 runs" "$work/refresh" --profile "$work/profile" --door 10.0.0.2 --text ROW --runs 20 \
      "http://apps.corp.internal:8080/$app/" "$self" --author "$work" task run "refresh-$app" --wait
    expect "all nodes have the last output" soon is_current "$app"
    expect "no process is outdated" has_no_outdated "$app"
  done
}

power_cut() {
  step "a power cut during a run"
  set_source hanging streamlit
  expect "the run begins on n3" author task run refresh-streamlit --node n3
  expect "it has written its output" soon is_halfway
  kill -KILL "${outer[3]}"
  wait "${outer[3]}" 2>/dev/null || true
  expect "the other nodes keep the data" soon shows 1 SECOND streamlit markdown

  expect "the cluster takes changes" soon set_source broken streamlit
  power_on 3
  expect "the retry fails" retry 240 has_failed streamlit
  expect "all nodes report the same data" soon is_current streamlit
  expect "the page has that data" shows 3 SECOND streamlit

  set_source third streamlit
  expect "the next run succeeds" author task run refresh-streamlit --follow --node n3
  expect "all nodes have it" soon is_current streamlit
  expect "the page has the new data" shows 3 THIRD streamlit
}

# time_usher APP prints the seconds from the end of a script until the last node serves its output.
time_usher() {
  local n waiting=()
  for n in 1 2 3; do
    guest "$n" "$frameworks/bin/python3" /root/delay.py "http://127.0.0.1:3900/$1/" >"$work/delay$n" &
    waiting+=($!)
  done
  sleep 1 # They must be waiting before the script ends.
  author task run "refresh-$1" --node n1 --wait >/dev/null 2>&1
  wait "${waiting[@]}"
  sort -n "$work"/delay? | tail -n 1
}

# time_rsync prints the seconds that it takes to copy new files of the same size to both other nodes at once, and to sync them.
time_rsync() {
  local TIMEFORMAT=%2R
  guest 1 sh -c "rm -rf /root/output && mkdir /root/output && cd /root && $frameworks/bin/python3 bulk.py"
  { time guest 1 sh -c "for n in 2 3; do $tools/bin/rsync -aW --fsync /root/output/ 10.0.0.\$n::copy/ & done; wait"; } 2>&1
}

speed() {
  local n
  expect "the author deploys bulk" author app deploy "$work/apps/bulk"
  expect "the author deploys tiny" author app deploy "$work/apps/tiny"
  cp "$work/apps/bulk/refresh.py" "$work/n1/root/bulk.py"
  for n in 2 3; do
    mkdir "$work/n$n/copy"
    printf '%s\n' '[copy]' 'path = /copy' 'read only = no' 'uid = root' 'gid = root' 'reverse lookup = no' >"$work/n$n/etc/rsyncd.conf"
    guest "$n" systemd-run --quiet "$tools/bin/rsync" --daemon --no-detach --config /etc/rsyncd.conf
  done
  for n in 1 2 3 4 5; do echo "100 MiB: usher $(time_usher bulk) s, rsync $(time_rsync) s"; done
  for n in 1 2 3 4 5; do echo "one line: usher $(time_usher tiny) s"; done
}

inside() {
  local part
  trap 'power_off_all 2>/dev/null' EXIT
  create_cluster
  log_in
  for part in "$@"; do "$part"; done
}

# add_tools gives the machines Quarto and rsync. The variables are those that conda's activation would set.
add_tools() {
  local name
  name=tools-$(cksum <<<"${tool_packages[*]}" | cut -d ' ' -f 1)
  add_conda "$name" --relocate-prefix "$tools" "${tool_packages[@]}"
  chmod 755 "$cache/$name/" || die "cannot install Quarto"
  ln -s "$cache/$name" "$work/tools"
  mkdir "$work/image$tools"
  cat >"$work/image/etc/usher-apps.yaml" <<END
isolate: true
build: true
defaults: {environment: conda}
environments:
  conda: {path: $frameworks/bin}
  quarto:
    path: $frameworks/bin
    variables:
      PATH: $tools/bin:$frameworks/bin:/usr/bin
      QUARTO_DENO: $tools/bin/deno
      QUARTO_DENO_DOM: $tools/lib/deno_dom.so
      QUARTO_PANDOC: $tools/bin/pandoc
      QUARTO_ESBUILD: $tools/bin/esbuild
      QUARTO_DART_SASS: $tools/bin/sass
      QUARTO_SHARE_PATH: $tools/share/quarto
END
}

main() {
  local files=scripts/e2e/refresh/files app part
  [ $# -gt 0 ] || set -- refreshes live
  for part in "$@"; do [[ $part =~ ^(refreshes|live|speed)$ ]] || die "there is no part $part; see --help"; done

  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  make_image "$files/delay.py"
  add_tools
  mkdir "$work/ada"
  cp -r "$files" "$work/apps"
  for app in "${apps[@]}" "${walls[@]}"; do cp "$files"/source.* "$work/apps/$app"; done
  CGO_ENABLED=0 go build -trimpath -o "$work/refresh" ./scripts/e2e/refresh
  unshare --net --mount "$self" --inside "$work" "$@"
}

case ${1:-} in
  -h | --help) help ;;
  --boot) mount --bind -o ro "$2/tools/" "$2/n$3$tools" && boot "$2" "$3" ;;
  --author) work=$2 && author "${@:3}" ;;
  --inside) work=$2 && inside "${@:3}" ;;
  *) main "$@" ;;
esac
