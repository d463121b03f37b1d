#!/usr/bin/env bash
# Tests the Vagrantfile with real Vagrant: which box it fetches, a failed first attempt, taken ports, the addresses and commands that it
# prints, the replacement of each machine, a halt, and a new binary.
# The machines are Debian containers with systemd, sshd and NetworkManager (see
# provider.rb), in a network of their own. It needs root, vagrant, debootstrap, socat and a cgroup2 mount.
#
#   ./scripts/e2e/vagrant/run.sh                      with a binary built from this checkout
#   USHER_BINARY=FILE ./scripts/e2e/vagrant/run.sh    with this one
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/box.sh
. "$(dirname "$0")/../../kit/box.sh"
cd "$(dirname "$0")/../../.."

# make_box publishes a box without the parts that need real devices.
make_box() {
  local root=$work/image
  copy_debian box "$box_packages" "$root"
  imitate_almalinux "$root"
  configure_eth0 "$root" method=manual address1=10.0.2.15/24
  chroot "$root" systemctl --quiet mask systemd-udevd{.service,-control.socket,-kernel.socket} systemd-udev-trigger

  mkdir "$work/box"
  tar -C "$root" --exclude '*.deb' -cf "$work/box/root.tar" .
  echo '{"provider":"namespaces"}' >"$work/box/metadata.json"
  publish_box test/first namespaces "$work/box"
  # Like AlmaLinux's catalog, this one lists a box for Arm last.
  sed -i 's|{"name": "namespaces", |&"architecture": "amd64", |
    s|}]}]}|}, {"name": "namespaces", "architecture": "arm64", "url": "'"$catalog"'/arm.box"}]}]}|' "$work/catalog/namespaces.json"
  sed 's,test/first,almalinux/9,' "$work/catalog/namespaces.json" >"$work/catalog/almalinux.json"
}

# start NAME IMAGE HOST-PORT:GUEST-PORT... boots a machine. Like VirtualBox, it gives every machine the same address on eth0,
# forwards ports to it, and connects eth1 to the private network.
start() {
  local name=$1 port outer
  stop "$name"
  if [ ! -d "$work/$name" ]; then
    mkdir "$work/$name"
    tar -C "$work/$name" --numeric-owner -xf "$2"
  fi
  mkdir -p "$cgroup/$name/machine"
  echo $$ >"$cgroup/$name/machine/cgroup.procs"
  exec >>"$work/$name.log" 2>&1 </dev/null
  setsid unshare --net --mount --pid --uts --ipc --cgroup --fork "$self" --boot "$work/$name" &
  outer=$!
  mkdir "$cgroup/$name/ports"
  echo $$ >"$cgroup/$name/ports/cgroup.procs"
  soon nsenter --target "$outer" --net ip link show wire
  ip link add "port$outer" master private up type veth peer name eth1 netns "$outer"
  for port in "${@:3}"; do
    setsid socat "TCP-LISTEN:${port%:*},bind=127.0.0.1,reuseaddr,fork" \
      "EXEC:nsenter --target $outer --net socat - TCP\\:10.0.2.15\\:${port#*:}" &
  done
}

boot() {
  ip link add eth0 type veth peer name wire
  ip link set wire up
  soon ip link show eth1
  boot_systemd "$1"
}

running() { grep -qs 'populated 1' "$cgroup/$1/machine/cgroup.events"; }

# stop NAME ends the processes of that machine.
stop() {
  [ -d "$cgroup/$1" ] || return 0
  echo 1 >"$cgroup/$1/cgroup.kill"
  soon find "$cgroup/$1" -depth -type d -delete 2>/dev/null
}

on() { vagrant ssh "$1" --no-tty -c "$2"; }
says() { grep -q -- "$1" <<<"$("${@:2}" 2>&1)"; }
show_logs() { journalctl --root "$work/n1" --no-pager -n 30 -u usher; }

# one_cluster checks that the same three nodes are alive for every machine, and that every door shows the portal.
one_cluster() {
  local n
  for n in 1 2 3; do
    within 60 "n$n sees three live nodes" says 'nodes  *3 of 3 alive' on "n$n" 'sudo usher status'
    within 60 "the door of n$n shows the portal" says Flights curl -fsS "http://192.168.56.1$n:8080/usher/"
  done
  echo "ok: three live nodes"
}

# looks_at URL VARIABLE=VALUE... succeeds if, with these variables, vagrant up wants its box from that URL and no other.
looks_at() {
  : >"$work/urls"
  env "${@:2}" vagrant up || true # the test's curl refuses the URL
  sort -u "$work/urls" | diff - <(echo "$1")
}

find_box() {
  local alma=https://vagrant.almalinux.org
  expect "the default box is in AlmaLinux's catalog" looks_at "$alma/almalinux/9"
  expect "also if the variables are empty" looks_at "$alma/almalinux/9" USHER_BOX= USHER_BOX_URL=
  expect "a name alone does not lead to HashiCorp's registry" looks_at "$alma/test/other" USHER_BOX=test/other
  expect "nor does a name in place of the URL" looks_at "$alma/test/other" USHER_BOX_URL=test/other
  : >"$work/urls"
}

# change_box continues with the default box, while the machines have another.
change_box() {
  unset USHER_BOX
  USHER_BOX_URL=$catalog/almalinux.json
  : >"$work/urls"
  find "$VAGRANT_HOME" -name box_update_check -delete # Vagrant would look for an update only once an hour

  expect "halt n2" vagrant halt n2
  expect "the machines start with the box that they have" vagrant up
  expect "Vagrant fetches no box, and looks for no update" fails grep . "$work/urls"
}

# in_background COMMAND... runs a command until the test ends.
in_background() {
  mkdir -p "$cgroup/host"
  (echo "$BASHPID" >"$cgroup/host/cgroup.procs" && "$@") </dev/null &
}

# use_tunnels follows what vagrant up prints on a host that uses the console's port, and cannot reach the private network.
use_tunnels() {
  local door tunnel
  ip address delete 192.168.56.1/24 dev private
  in_background socat TCP-LISTEN:14748,bind=127.0.0.1,fork /dev/null
  expect "up without a route to the machines" vagrant up
  cp "$work/said" "$work/tunnels"

  read -r door tunnel < <(sed -n 's/^  \(http.*\) while this runs: \(vagrant ssh n2 .*\)/\1 \2/p' "$work/tunnels")
  in_background bash -c "$tunnel"
  within 60 "the printed tunnel leads to the portal" says Flights curl -fsS "$door"

  tunnel=$(grep -o 'vagrant ssh n2 -- -L [0-9:.]*' "$work/tunnels")
  in_background bash -c "$tunnel -N"
  expect "the console prints a link" on n2 'sudo usher console'
  door=$(grep -om 1 'http://127.0.0.1:14748/[^[:space:]]*' "$work/said")
  door=${door/14748/$(sed -n 's/.*change its port to \([0-9]*\).*/\1/p' "$work/tunnels")}
  within 60 "the link works at the printed port" curl -fsS "$door"
  ip address add 192.168.56.1/24 dev private
}

operate() {
  local name line port
  ip link set lo up
  ip link add private up type bridge
  ip address add 192.168.56.1/24 dev private
  cd "$work/project"
  for port in 8080 8081 8082 8083; do in_background socat "TCP-LISTEN:$port,fork" /dev/null; done
  in_background serve_catalog
  expect "the catalog responds" soon curl -fsS "$catalog/namespaces.json"

  find_box
  export USHER_BOX=test/first USHER_BOX_URL=$catalog/namespaces.json
  expect "without Go, up fails" says 'Go 1.27 or later' env FAILING=list vagrant up
  expect "before it creates a machine" test ! -d "$work/n1"
  expect "a failed build stops up" fails env FAILING=build vagrant up
  expect "after it has created n1" running n1
  expect "the next up completes the cluster" vagrant up
  sed -n 's/^  \(vagrant ssh .*\)/\1/p' "$work/said" >"$work/tour"
  grep '^  http' "$work/said" >"$work/doors"
  expect "it prints the doors" diff "$work/doors" <(printf '  http://192.168.56.1%d:8080/usher/\n' 1 2 3)
  one_cluster
  expect "only the catalog and its box for amd64 were fetched" diff <(sort -u "$work/urls") <(printf '%s\n' "$catalog"/namespaces.{box,json})
  expect "NetworkManager runs the private network" says '^eth1:connected$' on n2 'nmcli --get-values device,state device'
  expect "sudo has Red Hat's path" says '^/sbin:/bin:/usr/sbin:/usr/bin$' on n2 'sudo printenv PATH'
  expect "it prints what to try" test -s "$work/tour"
  while read -r line; do expect "$line" bash -c "$line" </dev/null; done <"$work/tour"
  expect "the saved file is served" soon says Oslo curl -fsS http://192.168.56.13:8080/doc/cities
  expect "the console's link comes with a tunnel" says 'ssh -L' on n2 'sudo usher console'
  use_tunnels

  change_box
  for name in n1 n2 n3; do
    expect "destroy $name" vagrant destroy -f "$name"
    if [ "$name" = n3 ]; then expect "up n3" vagrant up n3; else expect "up" vagrant up; fi
    one_cluster
  done
  expect "the new machines have the default box" says '^almalinux/9 ' vagrant box list

  expect "halt" vagrant halt
  echo >>"$work/usher" # a binary with other content
  expect "up --provision" vagrant up --provision
  one_cluster
  for name in n1 n2 n3; do
    # shellcheck disable=SC2016 # the guest expands it
    expect "$name runs the new binary" on "$name" 'sudo cmp usher/usher /proc/$(pgrep -u usher -x usher)/exe'
  done

  expect "halt" vagrant halt -f
  expect "destroy n1" vagrant destroy -f n1
  expect "n1 alone founds no second cluster" says 'cannot join while others are stopped' vagrant up n1
  expect "it joins when the others are back" vagrant up
  one_cluster
  expect "the saved file has outlasted every machine" soon says Oslo curl -fsS http://192.168.56.11:8080/doc/cities
}

cleanup() {
  stop '' # all machines
  rm -rf --one-file-system "$work"
}

main() {
  cgroup=$(own_cgroup)/vagrant-test-$$
  work=$(mktemp -d)
  trap cleanup EXIT
  make_box
  build_usher -buildvcs=false
  [ "$binary" = "$work/usher" ] || cp "$binary" "$work/usher"
  mkdir -p "$work"/{bin,home,project/out}
  cp -r Vagrantfile scripts "$work/project"
  cat scripts/e2e/vagrant/{provider,guest}.rb >"$work/home/Vagrantfile"
  # This go fails on request, and builds by copying.
  cat >"$work/bin/go" <<'GO'
#!/bin/sh
[ "$1" != "${FAILING:-}" ] || exit 1
[ "$1" != build ] || cp "$work/usher" "$5"
GO
  # Vagrant downloads with curl. This one records the URL, and connects to nothing but loopback and the machines.
  cat >"$work/bin/curl" <<CURL
#!/bin/sh
for url; do :; done
case \$url in http://192.168.56.1?:*) ;; *) echo "\$url" >>"$work/urls" ;; esac
case \$url in http://127.0.0.1:* | http://192.168.56.1?:*) exec $(command -v curl) "\$@" ;; *) exit 6 ;; esac
CURL
  chmod +x "$work"/bin/*
  export work cgroup USHER_TEST_SCRIPT=$self PATH=$work/bin:$PATH VAGRANT_HOME=$work/home
  export VAGRANT_DEFAULT_PROVIDER=namespaces VAGRANT_CHECKPOINT_DISABLE=1 VAGRANT_NO_PLUGINS=1 no_proxy=127.0.0.1,192.168.56.11,192.168.56.12,192.168.56.13
  unshare --net "$self" --operate
}

case ${1:-} in
  -h | --help) help ;;
  --boot | --start | --stop | --running | --operate) "${1#--}" "${@:2}" ;;
  --delete) rm -rf --one-file-system "${work:?}/${2:?}" ;;
  *) main ;;
esac
