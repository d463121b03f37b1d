# shellcheck shell=bash disable=SC2034,SC2154 # its callers read and set variables
# Functions that make a Vagrant box and serve it from a catalog on loopback. A script sources this file after lib.sh and debian.sh.

box_packages=systemd,systemd-sysv,udev,dbus,openssh-server,sudo,network-manager,libpam-systemd,iproute2,procps
catalog=http://127.0.0.1:8000 # in the script's own network namespace

# imitate_almalinux ROOT gives a Debian system the user, the path for sudo and the network setup of AlmaLinux's box.
imitate_almalinux() {
  chroot "$1" useradd --create-home --shell /bin/bash --password '*' vagrant
  install -D -m 0600 "$(dpkg -L vagrant | grep '/vagrant\.pub$' | head -n 1)" "$1/home/vagrant/.ssh/authorized_keys"
  chroot "$1" chown -R vagrant: /home/vagrant
  printf '%s\n' 'Defaults secure_path=/sbin:/bin:/usr/sbin:/usr/bin' 'vagrant ALL=(ALL) NOPASSWD: ALL' >"$1/etc/sudoers.d/vagrant"

  # Like Red Hat's servers, it asks for no address on an interface that has no profile.
  printf '[main]\nno-auto-default=*\n' >"$1/etc/NetworkManager/conf.d/server.conf"
}

# configure_eth0 ROOT SETTING... writes NetworkManager's profile for eth0, with these settings for IPv4.
configure_eth0() {
  printf '%s\n' '[connection]' id=eth0 type=ethernet interface-name=eth0 '[ipv6]' method=disabled '[ipv4]' "${@:2}" |
    install -m 0600 /dev/stdin "$1/etc/NetworkManager/system-connections/eth0.nmconnection"
}

# publish_box NAME PROVIDER DIRECTORY packs the directory as a box, and lists it in the catalog's file PROVIDER.json.
publish_box() {
  local box=$work/catalog/$2.box
  mkdir -p "$work/catalog"
  tar -C "$3" -cf "$box" .

  cat >"$work/catalog/$2.json" <<JSON
{"name": "$1", "versions": [{"version": "1.0", "providers": [
  {"name": "$2", "url": "$catalog/$2.box", "checksum_type": "sha256", "checksum": "$(sha256sum "$box" | cut -d ' ' -f 1)"}]}]}
JSON
}

# serve_catalog becomes the catalog's web server. Vagrant's package depends on Ruby's.
serve_catalog() { exec ruby -run -e httpd -- --bind-address=127.0.0.1 --port="${catalog##*:}" "$work/catalog" >"$work/catalog.out" 2>&1; }
