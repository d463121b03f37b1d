#!/usr/bin/env bash
# Tests that a release installs as documented. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
cd "$(dirname "$0")/../../.."

help() {
  cat <<'TEXT'
packages/run.sh: install, upgrade and remove the packages of a release

Usage:
  packages/run.sh [EARLIER LATER]         as root

EARLIER and LATER are output directories of release.sh. Without them, the script builds the last commit and an empty
commit on top of it. In a fresh Debian from debootstrap, it installs the earlier .deb, creates a cluster, upgrades to
the later package, and removes and purges it. Then it tests the .rpm packages and the archive. Configuration and data
must survive. The Debian image is kept in the user's cache. Takes a minute on two idle cores with a warm build cache.

Exit codes: 0 passed or skipped, 1 failed, 2 usage error.
TEXT
}

show_logs() { :; } # there are no logs in $work

# debian prints the path of a cached archive of a minimal Debian system, creating it if necessary.
debian() {
  local suite=${DEBIAN_RELEASE:-bookworm} cache=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/usher-ci
  local file=$cache/debian-$suite.tar
  if [ ! -s "$file" ]; then
    mkdir -p "$cache"
    debootstrap --variant=minbase "$suite" "$work/debian" >"$work/log" 2>&1 || {
      tail -n 5 "$work/log" >&2
      die "debootstrap failed"
    }
    tar -C "$work/debian" --exclude './var/cache/apt/archives/*.deb' -cf "$file.new" .
    mv "$file.new" "$file"
    rm -rf --one-file-system "$work/debian"
  fi
  printf '%s\n' "$file"
}

# release NAME builds the packages of the checkout $work/tree into $work/root/NAME.
release() {
  "$work/tree/scripts/release.sh" --target "linux/$(dpkg --print-architecture)" --out "$work/root/$1" >/dev/null
}

build() {
  git init --quiet "$work/tree"
  git -C "$work/tree" fetch --quiet --no-tags --depth 1 "$PWD" "$(git rev-parse HEAD)"
  git -C "$work/tree" -c advice.detachedHead=false checkout --quiet FETCH_HEAD
  release earlier
  GIT_COMMITTER_DATE=$(git log -1 --format=%ct | awk '{ print "@" $1 + 60 }') git -C "$work/tree" \
    -c user.name=usher -c user.email=usher@localhost commit --quiet --allow-empty -m 'A later commit'
  release later
}

# in_root COMMAND... runs the command in the Debian chroot. It has no systemd, so provision.sh replaces systemctl.
in_root() { chroot "$work/root" env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }
# start uses the same umask as the unit.
start() { in_root sh -c 'umask 077 && exec /usr/share/usher/provision.sh start' && in_root /usr/share/usher/provision.sh wait 1; }

# check_version NAME checks that the installed binary belongs to that release.
check_version() {
  expect "usher version is that of the $1 release" \
    cmp <(in_root usher version) <("$work/root/$1/usher-linux-$(dpkg --print-architecture)" version)
}

kept() {
  expect "the configuration stays" grep -q '^# mine' "$work/root/etc/usher/usher.yaml"
  expect "the node stays" test -s "$work/root/var/lib/usher/node.crt"
  expect "files of libraries stay" grep -q '^mine' "$work/root/srv/usher/documents/a.txt"
}

# shared checks that an engine that runs as another user can read a library's files.
shared() {
  expect "the library directory" test "$(in_root stat -c '%a %U %G' /srv/usher)" = '2770 root usher'
  expect "a library" in_root usher library add documents
  expect "a file in it" in_root sh -c 'echo mine | usher file put - documents/a.txt'
  expect "an engine's user" in_root useradd --system --groups usher engine
  expect "that user reads the file" in_root setpriv --reuid engine --regid engine --init-groups cat /srv/usher/documents/a.txt
}

inside() {
  # A machine with one address, as most are.
  ip link set lo up
  ip link add eth0 type veth peer name wire
  ip address add 10.0.0.1/24 dev eth0
  ip link set eth0 up
  ip link set wire up
  mount -t proc proc "$work/root/proc"

  step "a cluster of the first package"
  expect "dpkg -i" in_root sh -c 'dpkg -i /earlier/*.deb'
  echo 'engines: [builtin]' >>"$work/root/etc/usher/usher.yaml"
  echo 'engine: {documents: "library:documents"}' >>"$work/root/etc/usher/usher.yaml"
  expect "usher init" in_root usher init
  expect "the start" start
  check_version earlier
  expect "the manual" diff -r "$work/root/usr/share/doc/usher/docs/start" docs/start
  expect "a setting" in_root usher setting set log.level warn
  shared
  echo '# mine' >>"$work/root/etc/usher/usher.yaml"

  step "the later package over it"
  expect "dpkg -i" in_root sh -c 'dpkg -i /later/*.deb'
  grep -q 'usher node restart --all' "$work/said" || die "the package does not leave the restart to the operator"
  expect "the agent runs on" in_root usher status
  expect "the restart" in_root /usr/share/usher/provision.sh stop
  expect "the restart" start
  check_version later
  kept
  expect "the setting stays" grep -q warn <(in_root usher setting get log.level)

  step "removed, installed again, and purged"
  expect "dpkg -r" in_root dpkg -r usher
  expect "the agent ended" test ! -e "$work/root/run/usher/usher.sock"
  kept
  expect "dpkg -i" in_root sh -c 'dpkg -i /later/*.deb'
  expect "the start" start
  expect "dpkg --purge" in_root dpkg --purge usher
  expect "the configuration is gone" test ! -e "$work/root/etc/usher"
  expect "the data stays" test -s "$work/root/var/lib/usher/node.crt"
  expect "files of libraries stay" test -s "$work/root/srv/usher/documents/a.txt"

  step "the RPM package and the archive"
  if command -v rpm >/dev/null; then
    expect "rpm -i" rpm --root "$work/root" --nodeps -i "$work"/root/earlier/*.rpm
    check_version earlier
    expect "rpm -U" rpm --root "$work/root" --nodeps -U "$work"/root/later/*.rpm
    check_version later
    expect "rpm -e" rpm --root "$work/root" --nodeps -e usher
  else
    printf 'SKIPPED: rpm is not installed: the RPM package was not tested\n'
  fi
  expect "the archive" in_root sh -c 'tar -xzf /later/*.tar.gz -C /root && cd /root/usher && ./scripts/install.sh ./usher'
  check_version later
  step "done"
}

main() {
  case ${1:-} in
    -h | --help) help && exit 0 ;;
    --inside)
      work=$2
      inside
      return
      ;;
  esac
  [ $# -eq 0 ] || [ $# -eq 2 ] || usage_error "give two directories, or none"
  [ "$(id -u)" -eq 0 ] || die "this needs root"
  if ! command -v debootstrap >/dev/null; then
    printf 'SKIPPED: debootstrap is not installed: the packages were not tested\n'
    return
  fi
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  mkdir "$work/root"
  step "a fresh Debian"
  tar -C "$work/root" -xf "$(debian)"
  step "two releases"
  if [ $# -eq 2 ]; then
    cp -R "$1" "$work/root/earlier"
    cp -R "$2" "$work/root/later"
  else
    build
  fi
  unshare --net --mount --pid --fork --kill-child "$self" --inside "$work"
}

main "$@"
