# shellcheck shell=bash disable=SC2034,SC2154 # its callers read and set variables
# Functions that provide programs from Debian and conda-forge without installing them. Other scripts source this file.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/usher-bench
debian_release=${DEBIAN_RELEASE:-bookworm} # of the machines that the tests boot; trixie is Debian 13

# find_debian PROGRAM PACKAGE LIBRARY... sets $found to the program's path. If it is not on PATH, its package and any
# missing libraries are unpacked into the cache, and the library directories are added to $libraries. If that fails, it
# reports a skip and returns 1.
find_debian() {
  local program=$1 own=$cache/$1 package missing=("$2") new
  found=$(PATH=$PATH:/usr/sbin command -v "$program") && return
  if [ ! -d "$own" ]; then
    for package in "${@:3}"; do
      dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'ok installed' || missing+=("$package")
    done
    mkdir -p "$cache"
    new=$(mktemp -d "$cache/$program.XXXXXX")
    if ! unpack_debian "$new" "${missing[@]}"; then
      rm -rf "$new"
      printf 'SKIPPED: %s is not on PATH, and its package could not be fetched; see the error above\n' "$program" >&2
      return 1
    fi
    mv "$new" "$own" # atomic, so a partly unpacked package is never used
  fi
  found=$(PATH=$own/usr/sbin:$own/usr/bin command -v "$program")
  for package in "$own"/usr/lib/*-linux-*; do
    [ ! -d "$package" ] || libraries=${libraries:+$libraries:}$package
  done
}

find_haproxy() { find_debian haproxy haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1 libpcre2-8-0; }

# unpack_debian DIRECTORY PACKAGE...
unpack_debian() {
  local into=$1 deb
  shift
  (cd "$into" && apt-get -q download "$@") >&2 || return 1
  for deb in "$into"/*.deb; do
    dpkg-deb -x "$deb" "$into" || return 1
    rm "$deb"
  done
}

# add_conda NAME PACKAGE... installs packages from conda-forge into the cache, once for each NAME, and adds their programs to
# PATH. They go last, so that their tools shadow nothing. Without micromamba, or if it fails, PATH stays as it is.
add_conda() {
  local own=$cache/$1 new
  if [ ! -e "$own" ]; then
    type -P micromamba >/dev/null || return 0
    mkdir -p "$cache"
    new=$(mktemp -d "$own.XXXXXX") # never renamed, because the installed programs embed this path
    if ! timeout --foreground 900 micromamba create -q -y -p "$new" -c conda-forge "${@:2}" >&2; then
      rm -rf "$new"
      return
    fi
    ln -s "${new##*/}" "$own" # atomic, so a partial installation is never used
  fi
  PATH=$PATH:$own/bin
}

# add_frameworks provides the pinned releases of Shiny, Streamlit and others. Their python3 and Rscript go first on PATH.
add_frameworks() {
  local pins=scripts/e2e/applications/frameworks.txt name
  name=frameworks-$(cksum <"$pins" | cut -d ' ' -f 1)
  add_conda "$name" --file "$pins"
  PATH=$cache/$name/bin:$PATH
}

# build_usher FLAG... builds usher into $work with the release flags, unless USHER_BINARY names a binary. It sets
# $binary to the path, and $tree to a description of the source.
build_usher() {
  binary=${USHER_BINARY:-}
  tree="the binary $(basename "${binary:-none}")"
  if [ -z "$binary" ]; then
    tree=$(git describe --always --dirty 2>/dev/null) || tree='of a tree without git'
    binary=$work/usher
    CGO_ENABLED=0 go build -trimpath -ldflags='-s -w' "$@" -o "$binary" ./cmd/usher
  fi
}

# copy_debian NAME PACKAGE,... TARGET copies a minimal Debian with these packages, which is cached under NAME.
copy_debian() {
  local debian=${XDG_CACHE_HOME:-$HOME/.cache}/usher-ci/debian-$debian_release-$1
  if [ ! -d "$debian" ]; then
    mkdir -p "${debian%/*}"
    unshare --mount debootstrap --variant=minbase --include="$2" "$debian_release" "$work/debian" | tail -n 1
    mv "$work/debian" "$debian"
  fi
  cp -a "$debian" "$3"
}

own_cgroup() { echo "$(findmnt --first-only --noheadings --types cgroup2 --output TARGET)$(sed -n 's/^0:://p' /proc/self/cgroup)"; }

# boot_systemd ROOT ARGUMENT... runs in new namespaces and becomes systemd. The kernel's settings are read-only, and only
# harmless devices exist, as https://systemd.io/CONTAINER_INTERFACE describes.
boot_systemd() {
  mount --rbind "$1" "$1"
  cd "$1" || return
  mount -t proc proc proc
  mount --bind -o ro proc/sys proc/sys
  mount -t sysfs -o ro sysfs sys
  mount -t cgroup2 cgroup2 sys/fs/cgroup
  mount -t tmpfs -o mode=755 tmpfs dev
  cp -a /dev/{null,zero,full,random,urandom,tty} dev
  mkdir dev/pts
  mount -t devpts -o newinstance,ptmxmode=0666,gid=5 devpts dev/pts
  ln -s pts/ptmx dev/ptmx
  pivot_root . mnt
  umount --lazy /mnt
  mount --make-rshared /
  exec env -i container=other setpriv --bounding-set -sys_module,-sys_time,-sys_rawio,-syslog /lib/systemd/systemd "${@:2}"
}
