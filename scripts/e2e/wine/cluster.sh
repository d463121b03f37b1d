#!/usr/bin/env bash
# Takes a Windows node from installation to removal, in a cluster with two Linux nodes. "wine/run.sh cluster" runs this script.
# shellcheck disable=SC2317 # expect and eventually call functions by name
set -euo pipefail
# shellcheck source=scripts/release/package/windows.sh
. scripts/release/package/windows.sh

home=${WINE_C:?run ./scripts/e2e/wine/run.sh cluster}/ProgramData/usher
installed="$WINE_C/Program Files/usher/usher.exe"
work=$WINE_C/test

step() { printf -- '-- %s (%d s so far)\n' "$*" "$SECONDS"; }

fail() {
  tail -n 12 "$work"/*.log "$home/logs/usher.log" "$work/said" >&2 || true
  printf 'wine/run.sh: failed: %s\n' "$*" >&2
  exit 1
}

# expect COMMAND... must succeed. What it prints is kept in $work/said.
expect() { "$@" </dev/null >"$work/said" 2>&1 || fail "$@"; }

# eventually COMMAND... waits until the command succeeds. The limit only guards against a hang.
eventually() {
  local limit=$((SECONDS + 120))
  until "$@" </dev/null >"$work/said" 2>&1; do
    [ "$SECONDS" -lt "$limit" ] || fail "$@"
    sleep 0.5
  done
}

# prints PATTERN COMMAND... succeeds if the command's output matches, whatever its exit code.
prints() {
  local out
  out=$("${@:2}" 2>&1) || true
  printf '%s\n' "$out"
  grep -qE -- "$1" <<<"$out"
}

not() { ! "$@"; }
has() { [ "$(cat "$1")" = "$2" ]; }
l1() { USHER_ADDRESS=unix:$sockets/l1 "$work/usher" "$@"; }
w1() { wine 'C:\Program Files\usher\usher.exe' "$@"; }
msi() { wine msiexec "$1" "C:\\test\\$2.msi" /qn "${@:3}"; }
machine_path() { wine reg query 'HKLM\System\CurrentControlSet\Control\Session Manager\Environment' /v PATH; }

build() {
  local version
  go build -o "$work/usher" ./cmd/usher
  GOOS=windows GOARCH=amd64 go build -o "$work/" ./cmd/usher ./scripts/e2e/wine/hold
  for version in v1.0.0-rc.1 v1.0.0; do # To Windows Installer, both are 1.0.0.
    stage_windows "$work/usher.exe" "$work/$version"
    printf '%s' "$version" >>"$work/$version/usher.exe" # This tells the two binaries apart.
    build_msi "$work/$version" "$version" "$work/$version.msi"
  done
}

# linux N ARGUMENT... creates the node lN with "usher ARGUMENT..." and starts it.
linux() {
  cat >"$work/l$1.yaml" <<YAML
data_dir: $work/l$1
node: {name: l$1}
cluster: {bind: '10.0.0.$1:14747', advertise: 10.0.0.$1}
door: {listen: '10.0.0.$1:8080'}
api: {listen: 'off', socket: $sockets/l$1}
library: {folders: [documents=$work/l$1-documents, data=$work/l$1-data]}
YAML
  expect "$work/usher" "$2" --config "$work/l$1.yaml" "${@:3}"
  "$work/usher" agent --config "$work/l$1.yaml" >"$work/l$1.log" 2>&1 &
}

start_linux() {
  sockets=$(dirname "$(command -v wine)") # The path of a socket must be short.
  linux 1 init
  eventually l1 join-token create --quiet --uses 2
  (umask 077 && cp "$work/said" "$work/token")
  linux 2 join --join-token-file "$work/token" 10.0.0.1
}

install_and_join() {
  expect msi /i v1.0.0-rc.1
  expect cmp "$installed" "$work/v1.0.0-rc.1/usher.exe"
  expect prints 'STOPPED' wine sc query usher
  expect prints 'Program Files.usher' machine_path
  mkdir "$work/tables"
  printf 'region,amount\r\nnorth,1\r\n' >"$work/tables/sales.csv"
  sed 's/$/\r/' >"$home/usher.yaml" <<'YAML'
node: {name: w1}
cluster: {bind: '10.0.0.3:14747', advertise: 10.0.0.3}
door: {listen: '10.0.0.3:8080'}
engines: [builtin]
engine: {documents: 'C:\test\tables'}
programs:
  - export="C:\Program Files\My Reports\export.cmd" "north east"
YAML
  expect w1 join --join-token-file 'C:\test\token' 10.0.0.1
  expect wine net start usher
  eventually prints 'l2' w1 status
}

# serve checks that a user is served through all doors. The only engine is on w1.
serve() {
  local door user=(curl --noproxy '*' -fsS --max-time 30 -b "$work/cookies" -c "$work/cookies")
  rm -f "$work/cookies"
  for door in 3 1 2; do eventually prints '\bw1\b' "${user[@]}" "http://10.0.0.$door:8080/doc/sales"; done
  expect prints 'w1' l1 session list
}

# hold FILE [FIRST REST] keeps a file of a library open on w1 until release. See scripts/e2e/wine/hold.
hold() {
  rm -f "$work/release" "$work/held"
  mkfifo "$work/release"
  wine 'C:\test\hold.exe' "C:\\ProgramData\\usher\\libraries\\$1" "${@:2}" <"$work/release" >"$work/held" &
  exec 7>"$work/release"
  eventually grep -q open "$work/held"
}

release() { exec 7>&-; }

put() {
  mkdir -p "$work/source"
  echo "$1" | tee "$work/source/f.qvw" >"$work/source/o.qvw"
  l1 file put "$work/source" documents
}

open_file() {
  local folder=$home/libraries/documents long
  expect l1 library add documents
  eventually prints 'w1 .*complete' l1 library status documents
  expect put old
  eventually has "$folder/f.qvw" old
  hold 'documents\f.qvw'
  expect prints 'f.qvw is open in another program on w1' put new
  eventually prints 'on node w1: .*f.qvw.* open in another program' l1 status
  expect prints '^Open in another program' w1 library status documents
  expect has "$folder/o.qvw" old
  expect has "$work/l2-documents/o.qvw" new
  release
  eventually has "$folder/f.qvw" new
  eventually has "$folder/o.qvw" new
  eventually not prints 'open in another program' l1 status
  long=$(printf '%0230d' 0).qvw
  expect w1 file put 'C:\test\source\f.qvw' "documents/$long"
  expect prints '^Too long for many Windows programs' w1 library status documents
}

half_written() {
  expect l1 library add data --mode folder
  eventually prints 'w1 .*complete' l1 library status data
  hold 'data\half.qvd' 'first half,' ' second half'
  expect prints 'has it open for writing' w1 file put 'C:\ProgramData\usher\libraries\data\half.qvd' documents/
  # An empty file takes the longest to be published, so the older half.qvd has had its turn by then.
  touch "$home/libraries/data/later"
  eventually test -e "$work/l1-data/later"
  expect test ! -e "$work/l1-data/half.qvd"
  release
  eventually has "$work/l1-data/half.qvd" 'first half, second half'
}

program() {
  mkdir "$WINE_C/Program Files/My Reports"
  printf '@echo M\x81nchen, %%~1, %%ProgramData%%, %%USHER_TASK%%\r\n' >"$WINE_C/Program Files/My Reports/export.cmd"
  expect l1 task add nightly --program export --every 24h
  expect prints 'München, north east, C:.ProgramData, nightly' l1 task run nightly --follow
}

upgrade() {
  cp "$home/usher.yaml" "$work/w1.yaml"
  expect msi /i v1.0.0
  expect cmp "$installed" "$work/v1.0.0/usher.exe"
  expect test "$(wine uninstaller --list 2>&1 | grep -c usher)" = 1
  expect prints 'RUNNING' wine sc query usher
  serve
}

# keep_service checks that an upgrade keeps the service's settings. Unlike Windows, Wine does not set UPGRADINGPRODUCTCODE
# when it removes the old version, so this takes the two steps separately.
keep_service() {
  local key='HKLM\System\CurrentControlSet\Services\usher'
  expect wine reg add "$key" /v Mine /d kept
  expect msi /x v1.0.0 'UPGRADINGPRODUCTCODE={00000000-0000-0000-0000-000000000001}'
  expect test ! -e "$installed"
  expect msi /i v1.0.0
  expect prints kept wine reg query "$key" /v Mine
  expect prints 'RUNNING' wine sc query usher
}

remove() {
  expect msi /x v1.0.0
  expect test ! -e "$installed"
  eventually not wine sc query usher
  expect not prints 'usher' machine_path
  expect not prints 'usher' wine tasklist
  expect cmp "$home/usher.yaml" "$work/w1.yaml"
  expect test -s "$home/data/node.crt"
  expect has "$home/libraries/documents/f.qvw" new
}

reinstall() {
  expect msi /i v1.0.0
  serve
}

mkdir "$work"
for part in build start_linux install_and_join serve open_file half_written program upgrade keep_service remove reinstall; do
  step "${part//_/ }"
  "$part"
done
step "done"
