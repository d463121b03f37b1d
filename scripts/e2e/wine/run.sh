#!/usr/bin/env bash
# Tests usher for Windows under Wine. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"

help() {
  cat <<'TEXT'
wine/run.sh: test usher for Windows under Wine

Usage, as root and from the root of the tree:
  wine/run.sh                    test, then cluster
  wine/run.sh test [ARGUMENT...] go test for Windows; by default, of the packages that have code for Windows
  wine/run.sh cluster            install the MSI, join a Linux cluster, use the node, upgrade it and remove it
  wine/run.sh run COMMAND...     run a command with wine on its PATH; $WINE_C is the directory of drive C:

Each run has a fresh Windows installation and its own network, and leaves no process behind. Wine sees /tmp and the
current directory. It comes from Debian 13, because Go programs do not start under Debian 12's Wine. The first run
installs that system with debootstrap into the user's cache, which takes a few minutes and about 2 GB.

Exit codes: 0 passed, 1 failed, 2 usage error.
TEXT
}

system=${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/usher-ci/wine-trixie
# The overrides keep Wine from offering to download .NET and a browser.
variables=(
  HOME=/root PATH=/usr/bin LANG=C.UTF-8 XDG_RUNTIME_DIR=/run/user/0 "WINEDEBUG=${WINEDEBUG:--all}" 'WINEDLLOVERRIDES=mscoree=;mshtml='
)

# install_system creates the cached system. It runs in its own mount namespace.
install_system() {
  local new=$system.new
  rm -rf --one-file-system "$new"
  debootstrap --variant=minbase trixie "$new"
  mount -t proc proc "$new/proc"
  DEBIAN_FRONTEND=noninteractive chroot "$new" sh -c 'apt-get install -qq -y --no-install-recommends wine wine64 && apt-get clean'
  unshare --net chroot "$new" env -i "${variables[@]}" sh -c 'wineboot --init && wineserver --wait'
  rm -f "$new/root/.wine/wineserver" # It names the server's temporary directory, which runs must not share.
  umount "$new/proc"
  mv "$new" "$system"
}

need_system() {
  [ ! -d "$system" ] || return 0
  printf -- '-- installing Wine into %s\n' "$system"
  unshare --mount --pid --fork --kill-child "$self" --install >"$work/log" 2>&1 || {
    tail "$work/log" >&2
    die "cannot install Wine"
  }
}

# inside COMMAND... runs in the new namespaces. Changes to the cached system go to memory.
inside() {
  local root=$work/root dir program
  ip link set lo up
  ip address add 10.0.0.1/24 dev lo
  mount -t tmpfs tmpfs "$work"
  mkdir "$root" "$work"/{changes,overlay,bin}
  mount -t overlay overlay -o "lowerdir=$system,upperdir=$work/changes,workdir=$work/overlay" "$root"
  for dir in /dev /proc /tmp "${TMPDIR:-/tmp}" "$PWD"; do
    mkdir -p "$root$dir"
    mount --bind "$dir" "$root$dir"
  done
  mkdir -p "$root/run/user/0" # Otherwise Wine leaves a directory for its socket in /tmp.
  for program in wine wineserver; do
    # shellcheck disable=SC2016 # the wrapper expands them
    printf '#!/bin/bash\nexec %q %q env -i --chdir="$PWD" %s %s "$@"\n' \
      "$(command -v chroot)" "$root" "${variables[*]@Q}" "$program" >"$work/bin/$program"
    chmod +x "$work/bin/$program"
  done
  export PATH=$work/bin:$PATH WINE_C=$root/root/.wine/drive_c
  echo '127.0.0.1 localhost' >"$root/etc/hosts"
  # The installer's commands open console windows, which without a display need the null driver.
  printf '\n%s\n' '[Software\\Wine\\Drivers]' '"Graphics"="null"' >>"$WINE_C/../user.reg"
  chmod 700 "$WINE_C/ProgramData" # Under Wine, even a protected folder inherits from it.
  # Wine derives access control lists from file modes. Its services would keep the first program's output open.
  (umask 077 && wineserver --persistent && wine wineboot) </dev/null >"$work/log" 2>&1 || die "Wine does not start: $(<"$work/log")"
  "$@"
}

run() { unshare --net --mount --pid --fork --kill-child --mount-proc "$self" --inside "$work" "$@"; }

go_test() {
  local packages=("$@")
  [ $# -gt 0 ] || mapfile -t packages < <(
    find ./agent ./cmd ./transport \( -name '*_windows.go' -o -name '*_windows_test.go' \) -printf '%h\n' | sort -u
  )
  go mod download # The tests have no network.
  run env GOOS=windows GOARCH=amd64 go test -exec wine "${packages[@]}"
}

cluster() {
  go mod download
  run scripts/e2e/wine/cluster.sh
}

main() {
  case ${1:-} in
    -h | --help) help && exit 0 ;;
    --install) install_system; return ;;
    --inside) work=$2; inside "${@:3}"; return ;;
    '' | test | cluster) ;;
    run) [ $# -gt 1 ] || usage_error "run needs a command" ;;
    *) usage_error "unknown argument $1" ;;
  esac
  [ "$(id -u)" -eq 0 ] || die "this needs root"
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  mkdir -p "$(dirname "$system")"
  { flock 8 && need_system; } 8>"$system.lock"
  case ${1:-} in
    run) run "${@:2}" ;;
    test) go_test "${@:2}" ;;
    cluster) cluster ;;
    *) go_test; cluster ;;
  esac
}

main "$@"
