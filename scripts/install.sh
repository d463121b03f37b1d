#!/usr/bin/env bash
# Installs usher on a Debian machine. See --help.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$here/lib.sh"

help() {
  cat <<'TEXT'
install.sh: install usher on this machine

Usage:
  install.sh BINARY [options]         install this binary
  install.sh --build [options]        build it from the checkout first (needs Go)
  install.sh --uninstall [--purge]    remove usher

The script creates the user and group usher, the directories, the systemd unit
and, if it does not exist, /etc/usher/usher.yaml. It does not start the agent;
usher init --start or usher join --start does that. To upgrade, run it again with
the new binary. It only changes what is out of date. It also creates the user and
the unit usher-apps, which stays disabled; see docs/serve/apps.md.

Configuration (same meaning as the flags of usher agent):
  --name NAME            this node's name (default: the host name)
  --bind HOST:PORT       listen address of the cluster port
  --advertise ADDRESS    how other nodes reach it: address, interface or network
  --door HOST:PORT       listen address for users' requests
  --public-name NAME     the name by which users reach this door
  --api HOST:PORT        listen address of the admin API, or off for socket only
  --engine [NAME=]URL    application server: a URL, builtin or none; may be repeated
  --documents DIR        directory of the built-in engine's CSV files
  --demo-documents       write two sample documents to that directory if it is empty

Service:
  --low-ports            allow ports below 1024 in a unit of your own; the shipped unit allows them

Location and user:
  --root DIR             install under DIR, for images and tests; no systemd
  --user NAME            run the agent as this existing user instead of usher

Removing:
  --uninstall            stop the agent; remove the binary and the unit
  --purge                also remove the configuration, data, log and user;
                         library files and the files that apps wrote are kept
  --yes                  do not ask for confirmation

Packages:
  --packaged             leave the binary and the unit to a Debian or RPM package;
                         with --uninstall, only stop and disable the agent

Exit codes: 0 success, 1 failure, 2 usage error.
TEXT
}

defaults() {
  mode=install source_binary='' build=no purge=no yes=no packaged=no root_dir='' user=usher
  name='' bind='' advertise='' door='' public_name='' api='' documents='' demo_documents=no low_ports=no
  engines=() configured=no
}

parse() {
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) help && exit 0 ;;
      --build) build=yes ;;
      --uninstall) mode=uninstall ;;
      --purge) purge=yes ;;
      --yes) yes=yes ;;
      --packaged) packaged=yes ;;
      --demo-documents) demo_documents=yes ;;
      --low-ports) low_ports=yes ;;
      --root | --user | --name | --bind | --advertise | --door | --public-name | --api | --engine | --documents)
        need_value "$1" $#
        option "$1" "$2"
        shift
        ;;
      -*) usage_error "unknown flag $1" ;;
      *)
        [ -z "$source_binary" ] || usage_error "unexpected argument $1"
        source_binary=$1
        ;;
    esac
    shift
  done
}

option() {
  case $1 in
    --root) root_dir=$2 && return ;;
    --user) user=$2 && return ;;
    --name) name=$2 ;;
    --bind) bind=$2 ;;
    --advertise) advertise=$2 ;;
    --door)
      door=$2
      if [[ ${door##*:} =~ ^[1-9][0-9]{0,2}$|^10[01][0-9]$|^102[0-3]$ ]]; then low_ports=yes; fi
      ;;
    --public-name) public_name=$2 ;;
    --api) api=$2 ;;
    --engine) engines+=("$2") ;;
    --documents) documents=$2 ;;
  esac
  configured=yes
}

check_arguments() {
  if [ "$mode" = uninstall ]; then
    if [ "$build" = yes ] || [ -n "$source_binary" ] || [ "$configured" = yes ]; then
      usage_error "--uninstall takes only --purge, --yes and --root"
    fi
    return
  fi
  [ "$purge" = no ] || usage_error "--purge requires --uninstall"
  if [ "$packaged" = yes ]; then
    [ "$build$source_binary" = no ] || usage_error "--packaged cannot be combined with a binary or --build"
  elif [ "$build" = yes ]; then
    [ -z "$source_binary" ] || usage_error "specify either a binary or --build, not both"
  else
    [ -n "$source_binary" ] || usage_error "specify the binary to install, or --build"
  fi
  [ "$demo_documents" = no ] || [ -n "$documents" ] || usage_error "--demo-documents needs --documents DIR"
}

build_binary() {
  command -v go >/dev/null || die "cannot build usher: Go is not on PATH" "install Go 1.27 or later (https://go.dev/dl), or specify a prebuilt binary"
  source_binary=$work/usher
  say "building"
  (cd "$here/.." && CGO_ENABLED=0 go build -trimpath -ldflags='-s -w' -o "$source_binary" ./cmd/usher)
}

check_binary() {
  [ -f "$source_binary" ] || die "file $source_binary not found" "specify the path of the usher binary, or --build"
  cp "$source_binary" "$work/candidate"
  chmod 0755 "$work/candidate"
  "$work/candidate" version >/dev/null 2>&1 ||
    die "$source_binary does not run on this machine ($(uname -s) $(uname -m))" "use a binary that was built for this machine"
}

# make_work creates the scratch directory. The new binary is test-run there, so if the temporary directory is mounted
# noexec, the scratch directory goes next to the installed binary instead.
make_work() {
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  install -m 0700 /dev/null "$work/probe"
  if [ "$packaged" = yes ] || "$work/probe" 2>/dev/null; then return; fi
  rm -rf "$work"
  make_directory "${binary%/*}"
  work=$(mktemp -d "${binary%/*}/.usher-install.XXXXXX")
}

make_user() {
  if getent passwd "$user" >/dev/null; then return; fi
  [ "$user" = usher ] || die "user $user does not exist" "create it first, or omit --user"
  [ -z "$root" ] || die "user usher does not exist, and no user is created with --root" "specify an existing user with --user"
  if ! getent group usher >/dev/null; then groupadd --system usher; fi
  useradd --system --gid usher --home-dir "$data" --no-create-home --shell /usr/sbin/nologin --comment 'usher agent' usher
  say "created the user usher"
}

# make_apps_user creates the user of usher-apps.service. Only that unit gives it the agent's group.
make_apps_user() {
  if [ -n "$root" ] || getent passwd usher-apps >/dev/null; then return; fi
  if ! getent group usher-apps >/dev/null; then groupadd --system usher-apps; fi
  useradd --system --gid usher-apps --home-dir "$apps_home" --no-create-home --shell /usr/sbin/nologin --comment 'usher apps' usher-apps
  say "created the user usher-apps"
}

make_directories() {
  local group
  group=$(id -g "$user")
  make_directory "${binary%/*}" "${unit%/*}" "${data%/*}" "${run%/*}"
  install -d -m 0750 -o root -g "$group" "$config_dir"
  own_data
}

# make_library_root creates the parent directory of the library folders, unless it exists.
make_library_root() {
  [ ! -e "$libraries" ] || return 0
  make_directory "${libraries%/*}"
  "$binary" library prepare "$libraries" --group "$(id -g "$user")" ||
    say "libraries will be in $data, where other users' engines cannot read them"
}

# put SOURCE TARGET MODE replaces TARGET atomically, so a running program keeps its old file. It returns 1 and does
# nothing if TARGET already has that content and mode.
put() {
  if cmp -s "$1" "$2" && [ "$(stat -c %a "$2")" = "$3" ]; then return 1; fi
  install -m "$3" "$1" "$2.new"
  mv -f "$2.new" "$2"
  say "installed $2"
}

# quoted VALUE prints VALUE as a YAML string.
quoted() { printf "'%s'" "${1//\'/\'\'}"; }

# entry INDENT KEY VALUE prints a YAML entry, unless VALUE is empty.
entry() { if [ -n "$3" ]; then printf '%s%s: %s\n' "$1" "$2" "$(quoted "$3")"; fi; }

# section KEY ENTRIES prints a YAML section, unless ENTRIES is empty.
section() { if [ -n "$2" ]; then printf '%s:\n%s\n' "$1" "$2"; fi; }

print_config() {
  local engine
  echo '# Configuration of this node. Change cluster-wide settings with usher setting.'
  echo '# Every flag of usher agent can be set here: see usher agent --help and --print-config.'
  entry '' data_dir "$data"
  section node "$(entry '  ' name "$name")"
  section cluster "$(entry '  ' bind "$bind" && entry '  ' advertise "$advertise")"
  section door "$(entry '  ' listen "$door" && entry '  ' public_name "$public_name")"
  section api "$(entry '  ' listen "$api" && entry '  ' socket "$socket")"
  if [ "${#engines[@]}" -gt 0 ]; then
    echo 'engines:'
    for engine in "${engines[@]}"; do printf '  - %s\n' "$(quoted "$engine")"; done
  fi
  section engine "$(entry '  ' documents "$documents")"
}

write_config() {
  if [ -e "$config" ]; then
    [ "$configured" = no ] || say "$config already exists and was kept; the configuration flags were ignored"
    return
  fi
  local candidate=$work/usher.yaml
  print_config >"$candidate"
  "$binary" validate "$candidate" >/dev/null || die "the flags produce an invalid configuration" "correct them and try again; $config was not written"
  install -m 0640 -o root -g "$(id -g "$user")" "$candidate" "$config.new"
  mv -f "$config.new" "$config"
  say "wrote $config"
}

# demo_csv KIND prints a sample document, which is identical on every machine.
demo_csv() {
  awk -v kind="$1" 'BEGIN {
    split("north east south west", region, " "); split("desk lamp chair shelf", item, " ")
    print kind == "sales" ? "order,region,product,units,revenue" : "sku,region,product,stock"
    for (i = 1; i <= 2000; i++) {
      r = region[1 + i * 7 % 4]; p = item[1 + int(i / 4) % 4]; n = 1 + i * 31 % 19
      if (kind == "sales") printf "%d,%s,%s,%d,%d.%02d\n", i, r, p, n, n * 24, i % 100
      else printf "S%05d,%s,%s,%d\n", i, r, p, n * 5
    }
  }'
}

write_documents() {
  [ "$demo_documents" = yes ] || return 0
  local kind
  local folder=(-m 0755) file=(-m 0644)
  if [[ $(realpath -m "$documents") == "$(realpath -m "$libraries")"/?* ]]; then # a library's folder, which the agent must write
    folder=(-m 2770 -o "$user" -g "$(id -g "$user")") file=(-m 0660 -o "$user" -g "$(id -g "$user")")
  fi
  [ -d "$documents" ] || install -d "${folder[@]}" "$documents"
  [ -z "$(ls -A "$documents")" ] || return 0
  for kind in sales stock; do
    demo_csv "$kind" >"$work/$kind.csv"
    install "${file[@]}" "$work/$kind.csv" "$documents/$kind.csv"
  done
  say "wrote sample documents to $documents"
}

# allow_low_ports reports whether it changed anything.
allow_low_ports() {
  [ "$low_ports" = yes ] || return 1
  make_directory "$unit.d"
  printf '[Service]\n%s=CAP_NET_BIND_SERVICE\n%s=CAP_NET_BIND_SERVICE\n' AmbientCapabilities CapabilityBoundingSet >"$work/low-ports.conf"
  put "$work/low-ports.conf" "$unit.d/low-ports.conf" 644
}

install_unit() {
  local source=$here/usher.service
  [ -f "$source" ] || die "$source is missing" "keep install.sh, lib.sh and usher.service in one directory"
  if [ "$user" != usher ]; then
    sed "s/^User=usher\$/User=$user/; s/^Group=usher\$/Group=$(id -gn "$user")/" "$source" >"$work/usher.service"
    source=$work/usher.service
  fi
  local changed=no
  if put "$source" "$unit" 644; then changed=yes; fi
  if [ -f "$here/usher-apps.service" ]; then # optional, so that scripts that copy only the agent's files keep working
    sed "s/^SupplementaryGroups=usher\$/SupplementaryGroups=$(id -gn "$user")/" "$here/usher-apps.service" >"$work/apps.service"
    if put "$work/apps.service" "$apps_unit" 644; then changed=yes; fi
  fi
  if [ -f "$here/needrestart.conf" ]; then
    make_directory "${needrestart%/*}"
    put "$here/needrestart.conf" "$needrestart" 644 || true
  fi
  if allow_low_ports; then changed=yes; fi
  if [ "$changed" = yes ] && systemd_here; then systemctl daemon-reload; fi
  systemd_here || say "systemd does not manage this installation, so the unit is unused; provision.sh starts the agent directly"
}

# recommend_start says how to start the service. A node that was started by hand must be kept, not created again.
recommend_start() {
  local by_hand
  by_hand=$(getent passwd "${SUDO_USER:-root}" | cut -d: -f6)/.local/share/usher || true
  if has_identity; then
    systemd_here && ! systemctl --quiet is-enabled usher.service || return 0
    printf 'next: this machine is a node already; stop its agent if you started that by hand, and run "sudo usher service start"\n' >&2
  elif [ -e "$by_hand/node.crt" ]; then
    printf 'next: move the node in %s to the service; see docs/reference/install.md#from-a-shell-to-the-service\n' "$by_hand" >&2
  else
    printf 'next: run "sudo usher init --start" on the first machine, and "sudo usher join --start ADDRESS" on the others\n' >&2
  fi
}

# complete_package does the setup that a package cannot ship as files. The package's post-install script runs it.
complete_package() {
  make_user
  make_apps_user
  make_directories
  make_library_root
  write_config
  write_documents
  allow_low_ports || true
  if systemd_here; then systemctl daemon-reload; fi
  if [ -e "$unit" ]; then
    say "$unit takes precedence over the package's unit"
    printf 'next: unless you customized that file, remove it and run systemctl daemon-reload\n' >&2
  fi
  if agent_runs; then
    restart_later
  else
    recommend_start
  fi
}

restart_later() {
  say "the agent is still running the previous binary"
  printf 'next: install this version on every node, then run "sudo usher node restart --all --total 30m" once;\n' >&2
  printf '      add --keep-apps to keep deployed apps running. From a release before 0.12.0, read the upgrade notes first\n' >&2
}

install_all() {
  local changed=no
  [ "$build" = no ] || build_binary
  check_binary
  make_user
  make_apps_user
  make_directories
  if put "$work/candidate" "$binary" 755; then changed=yes; fi
  make_library_root
  write_config
  write_documents
  install_unit
  if [ "$changed" = yes ] && agent_runs; then
    restart_later
  elif systemd_here; then
    recommend_start
  elif ! has_identity; then
    printf 'next: run "%s first" on the first machine, and "provision.sh join" on the others\n' "$here/provision.sh" >&2
  fi
}

confirm_purge() {
  if [ "$purge" = no ] || [ "$yes" = yes ]; then return; fi
  [ -t 0 ] || die "--purge permanently removes this node's data, and there is no terminal to confirm on" "run it again with --yes" 2
  local answer
  read -r -p "Remove $config_dir and $data permanently? [y/N] " answer
  case $answer in y | Y | yes) ;; *) die "nothing was removed" ;; esac
}

uninstall() {
  confirm_purge
  if has_identity; then say "the cluster will keep listing this node until you run usher node remove"; fi
  if unit_here; then systemctl --quiet disable usher.service; fi
  stop_agent
  if systemd_here && systemctl cat usher-edge.service >/dev/null 2>&1; then systemctl --quiet disable --now usher-edge.service; fi
  if systemd_here && systemctl cat usher-apps.service >/dev/null 2>&1; then systemctl --quiet disable --now usher-apps.service; fi
  [ "$packaged" = no ] || return 0
  rm -f "$binary" "$unit" "$apps_unit" "$unit.d/low-ports.conf" "$needrestart" "$pid_file"
  rmdir "$unit.d" 2>/dev/null || true # keeps drop-in files that this script did not create
  if systemd_here; then systemctl daemon-reload; fi
  if [ "$purge" = yes ]; then
    rm -rf "$config_dir" "$data" "$run" "$log"
    if [ -d "$apps_home" ]; then # Bookmarks and the files that apps wrote exist nowhere else.
      find "$apps_home" -mindepth 1 -maxdepth 1 ! -name app-bookmarks ! -name app-homes ! -name app-written -exec rm -rf {} +
      find "$apps_home" -depth -type d -empty -delete
      [ ! -d "$apps_home" ] || say "the files that apps wrote were kept in $apps_home"
    fi
    rmdir "$libraries" 2>/dev/null || [ ! -e "$libraries" ] || say "library files were kept in $libraries"
    remove_user
  fi
  say "removed"
}

# remove_user removes the users usher and usher-apps, but only if this script created them.
remove_user() {
  if [ -z "$root" ] && [ "$(getent passwd usher | cut -d: -f5)" = 'usher agent' ]; then userdel usher; fi
  if [ -z "$root" ] && [ "$(getent passwd usher-apps | cut -d: -f5)" = 'usher apps' ]; then userdel usher-apps; fi
}

main() {
  defaults
  parse "$@"
  check_arguments
  need_root
  layout "$root_dir"
  if [ "$packaged" = no ] && [ -e "$root/usr/share/usher/install.sh" ]; then
    die "usher is installed as a package here" "install and remove it with apt or dnf"
  fi
  if [ "$mode" = uninstall ]; then
    uninstall
    return
  fi
  make_work
  if [ "$packaged" = yes ]; then complete_package; else install_all; fi
}

main "$@"
