# shellcheck shell=bash disable=SC2034,SC2154 # its callers read and set variables
# Functions for three Debian machines with systemd, the shipped units and real frameworks, at 10.0.0.1 to 10.0.0.3. A script sources
# this file after lib.sh and debian.sh, and calls boot when it is run with --boot.

frameworks=/opt/frameworks # on the machines, because the units hide the home directories
debian_name=restart debian_packages=systemd,needrestart # a script that needs other packages changes both

guest() { nsenter --target "${init[$1]}" --mount --pid --net --uts --ipc --cgroup env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "${@:2}"; }
says() { grep -q -- "$1" <<<"$(guest "${@:2}" 2>&1)"; }
booted() { init[$1]=$(ps -o pid= --ppid "${outer[$1]}" | tr -d ' ') && [ "$(cat "/proc/${init[$1]}/comm")" = systemd ]; }

# make_image FILE... prepares the machines' disk, with these files in /root.
make_image() {
  local root=$work/image pins name
  mapfile -t pins < <(grep -E '^(python|r-base|r-shiny|r-rmarkdown|pandoc|shiny|streamlit|dash|fastapi|gradio|ipykernel|pytz|uv)(=|$)' \
    scripts/e2e/applications/frameworks.txt && grep '^jupyter_server=' scripts/e2e/applications/conda.txt)
  name=machines-$(cksum <<<"${pins[*]}" | cut -d ' ' -f 1)
  add_conda "$name" --relocate-prefix "$frameworks" "${pins[@]}"
  chmod 755 "$cache/$name/" || die "cannot install the frameworks"
  ln -s "$cache/$name" "$work/frameworks"
  # shellcheck disable=SC2119 # it needs no flags
  build_usher
  copy_debian "$debian_name" "$debian_packages" "$root"
  mkdir "$root$frameworks"
  cp -r "$binary" scripts/{install.sh,lib.sh,usher.service,usher-apps.service} "$@" "$root/root"
  mv "$root/root/${binary##*/}" "$root/root/binary"
  printf '%s\n' 'isolate: true' "environments: {conda: {path: $frameworks/bin}}" 'defaults: {environment: conda}' >"$root/etc/usher-apps.yaml"
  truncate --size 0 "$root"/etc/{machine-id,resolv.conf}
}

boot() {
  hostname "n$2"
  mount --bind -o ro "$1/frameworks/" "$1/n$2$frameworks"
  boot_systemd "$1/n$2" --unit=multi-user.target
}

power_on() {
  mkdir -p "$cgroup/n$1-$((++boots))"
  (
    echo "$BASHPID" >"$cgroup/n$1-$boots/cgroup.procs"
    exec unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child "$self" --boot "$work" "$1"
  ) &
  outer[$1]=$!
  expect "n$1 boots" soon booted "$1"
  ip link add "v$boots" up master br0 type veth peer name eth0 address "02:00:00:00:00:0$1" netns "${init[$1]}"
  nsenter --target "${init[$1]}" --net sh -c "ip address add 10.0.0.$1/24 dev eth0 && ip link set eth0 up"
  expect "systemd responds" soon guest "$1" systemctl is-active basic.target
}

# power_off N kills a machine without a shutdown.
power_off() {
  kill -KILL "${outer[$1]}"
  wait "${outer[$1]}" 2>/dev/null || true
  soon fails test -e "/proc/${init[$1]}/ns/net" # systemd ends a moment after unshare
}

# create_machine N boots a new copy of the image.
create_machine() {
  cp -a "$work/image" "$work/n$1"
  echo "n$1" >"$work/n$1/etc/hostname"
  power_on "$1"
}

create_machines() {
  local n
  cgroup=$(own_cgroup)/machines-test-$$ init=() outer=() boots=0
  unset HTTP_PROXY HTTPS_PROXY ALL_PROXY http_proxy https_proxy all_proxy
  ip link set lo up
  ip link add br0 up address 02:00:00:00:00:fe type bridge
  ip address add 10.0.0.254/24 dev br0
  for n in 1 2 3; do create_machine "$n"; done
}

create_cluster() {
  local n
  create_machines
  for n in 1 2 3; do expect "usher installs" guest "$n" /root/install.sh /root/binary; done
  expect "usher init" guest 1 usher init --start --apps
  for n in 2 3; do
    guest 1 usher join-token create --quiet >"$work/n$n/root/token"
    expect "n$n joins" guest "$n" usher join --start --apps --join-token-file /root/token 10.0.0.1
  done
  expect "there are three voters" soon says '"voters": 3' 1 usher status --output json
}

power_off_all() {
  kill -KILL "${outer[@]}" || true # unshare then kills systemd, and with it the namespace
  wait 2>/dev/null || true
  soon find "$cgroup" -depth -type d -delete 2>/dev/null
}
