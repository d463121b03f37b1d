#!/usr/bin/env bash
# Runs the Compose commands of docs/reference/install.md as printed: the first start, a backup, and both recoveries. Then it adds
# engines in containers of their own, and opens the console. run.sh --compose starts it in new namespaces, with a
# directory that holds the image. Podman keeps its files there, so the machine's own containers are not affected.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"

work=$1 page=$PWD/docs/reference/install.md

docker() {
  case $1 in
    compose) docker-compose --ansi never "${@:2}" ;;
    *) podman "$@" ;;
  esac
}

show_logs() { docker compose logs --tail 12; }
usher() { docker compose exec -T "usher-$1" usher "${@:2}"; }
says() { grep -q -- "$1" <<<"$("${@:2}" 2>&1)"; }
door() { curl --noproxy '*' -fsS "http://127.0.0.1:808$1$2"; }
has_three_voters() { [ "$(usher "$1" --output json node list | grep -c '"voter": true')" = 3 ]; }

# block HEADING [LAST] prints the first code block below a heading of the page, or the last.
block() {
  awk -v heading="$1" -v last="${2:-}" '
    /^```/ { code = !code; if (here && code) text = ""; else if (here && !last) exit; next }
    /^#/ && !code { here = ($0 ~ "^#+ " heading "$"); next }
    here && code { text = text $0 "\n" }
    END { printf "%s", text; exit text == "" }' "$page"
}

# follow HEADING runs the commands below a heading. Like a user, it repeats those that need an agent that has just started.
follow() {
  local line lines
  lines=$(block "$1") || fail "the page has no commands below $1"
  while read -r -u 3 line; do
    line=${line//ID-TIME/${backup:-}}
    case $line in
      'docker compose exec'*) expect "$line" soon eval "$line" ;;
      *) expect "$line" eval "$line" ;;
    esac
  done 3<<<"$lines"
}

# whole checks that three voters have the setting, and that each node's folder has the file.
whole() {
  local n
  for n in 0 1 2; do
    expect "usher-$n knows three voters" soon has_three_voters "$n"
    expect "it has the setting" soon says 4747 usher "$n" setting get engine.max_sessions
    expect "and the file" soon cmp sales.csv "$work/storage/volumes/usher_libraries-$n/_data/usher/documents/sales.csv"
    expect "and its door lists it" soon says sales door "$n" /
  done
}

find_backup() {
  local file
  file=$(grep -ls sales.csv backup/libraries/documents/*Z/manifest.json | head -n 1)
  backup=$(basename "${file%/*}")
  [ -n "$file" ]
}

start_podman() {
  ip link set lo up
  mount -t tmpfs tmpfs /run
  mount -t tmpfs tmpfs /dev/shm # Podman's locks
  mount -t tmpfs tmpfs /var/lib # its cache of image digests
  mount -t tmpfs tmpfs /sys/fs/cgroup # crun supports no mix of cgroup versions, and this test uses neither
  mount -t cgroup2 cgroup2 /sys/fs/cgroup
  export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf
  export DOCKER_HOST=unix:///run/podman.sock DOCKER_CONFIG=$work/docker
  install -D /dev/stdin "$DOCKER_CONFIG/config.json" <<<'{}' # keeps the user's contexts and credentials out
  printf '%s\n' '[storage]' 'driver = "vfs"' 'runroot = "/run/storage"' "graphroot = \"$work/storage\"" >"$CONTAINERS_STORAGE_CONF"
  cat >"$CONTAINERS_CONF" <<CONF
[containers]
cgroups = "disabled"
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
CONF
  podman system service --time 0 "$DOCKER_HOST" >"$work/podman.log" 2>&1 &
  expect "Podman listens" soon test -S /run/podman.sock
}

# add_engines gives each node the page's engine service, with usher's own engine as its program, and publishes the console.
add_engines() {
  local n
  sed -i '/--engine=/d; s/--documents=.*/--api=:14748\n    - --api-tls=internal/' compose.yaml
  sed -i 's/"127.0.0.1:8080:8080"/&, "127.0.0.1:14748:14748"/' compose.yaml
  {
    echo 'services:'
    for n in 0 1 2; do
      block 'Add your own engine' last | sed "s/-0/-$n/g; s#REGISTRY.*#usher:local#"
      echo '    command: [engine, --documents=/srv/usher/documents, "--listen=:3838"]'
      echo "  usher-$n: {environment: {USHER_ENGINE: \"http://engine-$n:3838\"}}"
    done
  } >compose.override.yaml
}

start_podman
mkdir -m 700 "$work/site"
cp scripts/compose.yaml "$work/site"
cd "$work/site"
ln -s ../image.tar usher-image.tar
printf 'region,total\nnorth,47\n' >sales.csv

follow 'Docker Compose'
docker compose logs usher-0 | sed -n 's/.*recovery key, shown only once: //p' >recovery.key
expect "a setting" usher 0 setting set engine.max_sessions 4747
expect "frequent backups" usher 0 setting set snapshot.interval 1m
whole

step backup
follow 'Back up'
expect "the key opens the snapshot" "$work/rootfs/usr/bin/usher" snapshot inspect prod.usher-snapshot --recovery-key-file recovery.key
expect "the debug file is an archive" says status.json tar -tzf debug.tar.gz
expect "a node backs up the library by itself" retry 300 find_backup

step the majority is lost
expect "two nodes die" docker compose rm --stop --force usher-0 usher-1 prepare-0 prepare-1
expect "and lose their volumes" docker volume rm usher_{usher,libraries}-{0,1}
follow 'Compose: the majority is lost'
whole

step all volumes are lost
follow 'Compose: all volumes are lost'
whole

step engines in other containers
add_engines
expect "the changed file starts" docker compose up --detach
for n in 0 1 2; do expect "the engine of usher-$n is healthy" soon door "$n" '/usher/status?local'; done
expect "a new file" soon eval 'usher 0 file put - documents/later.csv <sales.csv'
expect "an engine that runs as another user reads it" soon says later door 0 /
link=$(usher 0 console | grep -o 'https://[^ ]*')
expect "the console's link works" curl --noproxy '*' -fsS --insecure "$link"
expect "an engine stops" docker compose stop engine-1
expect "only its node fails the local probe" soon fails door 1 '/usher/status?local'
expect "its door still serves" door 1 /usher/status
expect "everything stops" docker compose down --volumes
