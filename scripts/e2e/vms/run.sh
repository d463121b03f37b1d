#!/usr/bin/env bash
# Runs the unmodified Vagrantfile on three virtual machines, follows what vagrant up prints, and cuts the power of all three during
# writes. QEMU emulates the machines, and a catalog on loopback serves the box, so it needs neither KVM nor the download of a box. The box
# is a Debian that resembles AlmaLinux, with SELinux enforcing. Run it as root on an idle Debian 12 with these packages:
#
#   vagrant vagrant-libvirt qemu-system-x86 qemu-utils libvirt-daemon-system libvirt-clients dnsmasq-base iptables debootstrap
#
# It starts its own libvirt in new namespaces, so the machines reach nothing else, and end with the test.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/box.sh
. "$(dirname "$0")/../../kit/box.sh"
cd "$(dirname "$0")/../../.."

patience=600 # seconds; only guards against a hang
least_writes=30

# make_box publishes a box under the Vagrantfile's default name. The kernel stays outside, because libvirt.rb boots it directly.
make_box() {
  local root=$work/root box=$work/box
  copy_debian selinux "$box_packages,kmod,initramfs-tools,linux-image-cloud-amd64,selinux-policy-default" "$root"
  imitate_almalinux "$root"
  configure_eth0 "$root" method=auto

  # Only a guest may install this package, because its script sets the crash handler of the running kernel, even from a chroot.
  chroot "$root" sh -ec 'apt-get -qq update; cd /opt; apt-get -qq -o APT::Sandbox::User=root download systemd-coredump; apt-get clean'

  echo '/dev/vda / ext4 defaults 0 1' >"$root/etc/fstab"
  echo box >"$root/etc/hostname"
  echo '127.0.0.1 localhost box' >"$root/etc/hosts"
  truncate --size 0 "$root"/etc/{machine-id,resolv.conf,apt/sources.list}

  # The labels come last, so that every file has one.
  sed -i 's/^SELINUX=.*/SELINUX=enforcing/' "$root/etc/selinux/config"
  unshare --mount-proc --root "$root" setfiles -m -F -e /proc /etc/selinux/default/contexts/files/file_contexts /

  mkdir -p "$box" "$VAGRANT_HOME"
  cp "$root"/boot/vmlinuz-* "$VAGRANT_HOME/vmlinuz"
  cp "$root"/boot/initrd.img-* "$VAGRANT_HOME/initrd.img"
  cat scripts/e2e/{vms/libvirt,vagrant/guest}.rb >"$VAGRANT_HOME/Vagrantfile"

  mke2fs -q -t ext4 -d "$root" "$work/box.raw" 4G
  qemu-img convert -f raw -O qcow2 "$work/box.raw" "$box/box.img"
  echo '{"provider":"libvirt","format":"qcow2","virtual_size":4}' >"$box/metadata.json"
  publish_box almalinux/9 libvirt "$box"
}

start_libvirt() {
  local dir
  ip link set lo up
  for dir in /run /etc/libvirt /var/{lib,log,cache}/libvirt; do
    mkdir -p "$work/private$dir"
    mount --bind "$work/private$dir" "$dir"
  done
  mkdir /var/lib/libvirt/images
  printf '%s\n' 'user = "root"' 'group = "root"' 'security_driver = "none"' 'cgroup_controllers = [ ]' 'namespaces = [ ]' \
    'stdio_handler = "file"' >/etc/libvirt/qemu.conf
  printf '%s\n' 'auth_unix_rw = "none"' 'auth_unix_ro = "none"' >/etc/libvirt/libvirtd.conf
  libvirtd --daemon
  expect "libvirt starts" soon virsh list
}

# on MACHINE COMMAND is like vagrant ssh, which takes much longer to start.
on() { ssh -n -F "$work/ssh" -o ConnectTimeout=60 -o ServerAliveInterval=10 "$@"; }
says() { grep -q -- "$1" <<<"$("${@:2}" 2>&1)"; }
browse() { curl -fsSL -m 60 -b "$work/cookies" -c "$work/cookies" "$1"; }
show_logs() { for name in n1 n2 n3; do on "$name" 'sudo journalctl --no-pager -o cat -n 20 -u usher'; done; }

# whole_cluster checks that all nodes vote, and that every printed door shows the portal.
whole_cluster() {
  local door
  vagrant ssh-config >"$work/ssh"
  expect "three voters are reachable" retry "$patience" says 'voters  *3 of 3 reachable' on n2 'sudo usher status'
  for door in "${doors[@]}"; do expect "$door shows the portal" retry "$patience" says Flights browse "$door"; done
}

# follow_tour runs the commands that vagrant up has printed.
follow_tour() {
  local line lines
  mapfile -t lines < <(sed -n 's/^  \(vagrant .*\)/\1/p' "$work/tour")
  expect "it prints what to try" test "${#lines[@]}" -gt 0
  for line in "${lines[@]}"; do
    step "$line"
    if [[ $line == *' halt '* ]]; then
      expect "the saved document opens" retry "$patience" says Oslo browse "${doors[0]%/usher/}/doc/cities"
    fi
    expect "it succeeds" bash -c "$line"
    case $line in
      *' halt '*) expect "the user continues at another door" retry "$patience" says Oslo browse "${doors[1]%/usher/}/doc/cities" ;;
      *'vagrant up'*) whole_cluster ;;
    esac
  done
}

# crash SECRET PROPERTY runs a service on n3 that has this property, and crashes with the secret in its environment.
crash() { says 'status=SEGV' on n3 "sudo systemd-run --wait -p $2 -E SECRET=$1 sh -c 'kill -SEGV 0'"; }

# crash_with_secrets checks that the units' limit keeps a crash from systemd-coredump. The handler is the guest's, not this host's.
crash_with_secrets() {
  local unit report='sudo journalctl --all --identifier systemd-coredump --output-fields COREDUMP_ENVIRON --output cat'
  step 'crashes with secrets'
  expect "n3 gets systemd-coredump" on n3 'sudo dpkg --install --force-depends-version /opt/systemd-coredump_*.deb'

  for unit in scripts/*.service; do
    expect "a program crashes with the limit of $unit" crash hidden "$(grep ^LimitCORE= "$unit")"
  done
  expect "and one with a limit of 0" crash shown LimitCORE=0

  expect "the journal has the secret of the last" retry "$patience" says SECRET=shown on n3 "$report"
  expect "but of no other" fails says SECRET=hidden on n3 "$report"
}

open_console() {
  local shell link='http://127.0.0.1:14748/[^[:space:]]*'
  setsid vagrant ssh n1 --no-tty -c "sudo usher console && sleep $patience" >"$work/console" 2>&1 &
  shell=$!
  expect "usher console prints a link" retry "$patience" grep -q "$link" "$work/console"
  expect "it reaches the console from the host" says '<title>.*usher' browse "$(grep -o -m 1 "$link" "$work/console")"
  kill -- "-$shell"
}

# write_files MACHINE uploads files that contain their own names, and prints each name once usher has acknowledged it.
write_files() {
  on "$1" "sudo sh -c 'for i in \$(seq 9999); do echo $1-\$i | usher file put - cut/$1-\$i >&2 && echo $1-\$i; done'"
}

enough_writes() { [ "$(wc -l <"$work/acknowledged")" -ge "$least_writes" ]; }

# has_all_writes MACHINE compares that machine's replica with the acknowledged writes.
has_all_writes() {
  on "$1" "sudo env -C /srv/usher/cut cat $(xargs <"$work/acknowledged")" | cmp - "$work/acknowledged"
}

cut_power() {
  local name writers=()
  step 'a power cut during writes'
  # Unlike the demo's library, this one would not publish a file again that is on a disk, but that the cluster has forgotten.
  expect "a library is added" on n1 'sudo usher library add cut --mode publish'
  : >"$work/acknowledged"
  for name in n1 n2 n3; do
    write_files "$name" >>"$work/acknowledged" 2>"$work/$name.log" &
    writers+=($!)
  done
  expect "$least_writes writes are acknowledged" retry "$patience" enough_writes
  # Unlike virsh destroy, one kill stops all machines at the same moment. They lose their page caches.
  expect "all machines lose power" xargs kill -KILL < <(awk 1 /run/libvirt/qemu/*_n[123].pid)
  wait "${writers[@]}" || true
  expect "vagrant halt" vagrant halt -f
  expect "vagrant up" vagrant up
  whole_cluster
  on n2 'sudo usher file list cut --output json' | grep -oE 'n[123]-[0-9]+' >"$work/listed"
  expect "the cluster lists every acknowledged write" fails grep -vxFf "$work/listed" "$work/acknowledged"
  for name in n1 n2 n3; do
    expect "$name has all $(wc -l <"$work/acknowledged") acknowledged writes" retry "$patience" has_all_writes "$name"
  done
  expect "the cluster accepts another write" on n3 'echo after | sudo usher file put - cut/after'
}

operate() {
  local name
  start_libvirt
  serve_catalog &
  expect "the catalog responds" soon curl -fsS "$USHER_BOX_URL"

  step 'vagrant up'
  vagrant up 2>&1 | tee "$work/tour"
  mapfile -t doors < <(sed -n 's,^  \(http://.*/usher/\)$,\1,p' "$work/tour")
  expect "it prints three doors" test "${#doors[@]}" = 3
  whole_cluster
  for name in n1 n2 n3; do expect "SELinux is enforcing on $name" says Enforcing on "$name" 'sudo getenforce'; done

  crash_with_secrets
  cut_power
  open_console
  follow_tour
  expect "the replaced machine has the writes too" retry "$patience" has_all_writes n1
  expect "vagrant destroy" vagrant destroy -f
  step 'passed'
}

main() {
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  export work VAGRANT_HOME=$work/home VAGRANT_DOTFILE_PATH=$work/state
  export VAGRANT_DEFAULT_PROVIDER=libvirt VAGRANT_CHECKPOINT_DISABLE=1 LIBVIRT_DEFAULT_URI=qemu:///system no_proxy=127.0.0.1,192.168.56.11,192.168.56.12,192.168.56.13
  export USHER_BOX='' USHER_BOX_URL=$catalog/libvirt.json
  step 'the box'
  make_box
  go list -deps ./cmd/usher >/dev/null # downloads the modules, because the Vagrantfile will build without a network
  unshare --net --mount --pid --fork --mount-proc --kill-child "$self" --operate </dev/null
}

case ${1:-} in
  -h | --help) help ;;
  --operate) operate ;;
  *) main ;;
esac
