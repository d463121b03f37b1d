#!/usr/bin/env bash
# Runs the checks and tests that go test ./... leaves out. See --help and docs/dev/testing.md.
# shellcheck disable=SC2317 # the steps are called by name
set -euo pipefail
cd "$(dirname "$0")/.."

linter=v2.16.0
govulncheck=v1.11.0

# Each line is a step, the smallest group that includes it, and what it does. The function step_NAME runs it.
steps='
format        ci   gofmt, go.mod, the list of licenses, and whether the seeded bugs still apply
lint          ci   golangci-lint and shellcheck
vet           ci   go vet for Linux, for Windows, for macOS and with the tag lab
race          ci   the default and cluster tiers of the concurrent core under the race detector
upgrade       ci   a rolling upgrade from the last release, and data that the first release stored
smoke         ci   the demo and development agents as processes, which are killed and restarted
deployment    all  the systemd unit and its sandbox, install.sh and provision.sh
systemd       all  the .deb package under a real systemd: install, reload, crash, restart, upgrade, reboot, apps with data, and an importer
pages         all  open pages in Chromium survive lost connections, lost agents and an upgrade, and get fresh data, on three machines
balancer      all  what users lose when nodes and servers fail, behind two nodes and behind two HAProxys; five setups beside nginx
printed       all  the commands of the README, the tour and the guides, as printed, on three machines and a laptop
vagrant       all  the Vagrantfile under real Vagrant: a failed attempt, destroyed machines and a halt
ansible       all  the example playbook over SSH: a new cluster, runs after the guides, and new, reinstalled and diskless machines
containers    all  the image forms a cluster; backup and recovery with Docker Compose on Podman
lab           all  real agents under faults and rolling restarts
proxies       all  nginx, HAProxy, Caddy and Traefik in front of the doors
address       all  the DNS server behind Unbound, and a floating address with keepalived
edge          all  two edges in a DMZ, with a firewall, uploads, outages, sign-in, and killed doors and edges
applications  all  Jupyter, Shiny and Streamlit behind the doors
frameworks    all  each kind of app in Chromium, its saves and jobs through deployments and drains, builds with uv and renv, and reloads
qlik          all  the mock Qlik Sense engine and the driver, checked with enigma.js; reloads that pass QVD files
clients       all  curl, nghttp, h2spec, gRPC, Chromium and Firefox as clients
providers     all  sign-in with an OpenID Connect provider and with a Samba domain controller
monitoring    all  alerts to a real mail server, and the rules and the dashboard in a real Prometheus
packages      all  builds for all platforms, the .deb and .rpm packages, and the reproducible build
wine          all  the MSI, a Windows node in a Linux cluster, and the tests of Windows code, under Wine
simulations   all  Raft, whole clusters, seats and the scheduler in fake time, with more seeds
tests         all  the other Go tests, including the slow and e2e tiers (Chromium, LDAP, Kerberos)
mutants       all  seeded bugs, each of which a test must catch
race-rest     all  the default and cluster tiers of the other packages under the race detector
vms           -    the Vagrantfile on emulated machines, with a power cut of all three; see scripts/e2e/vms/run.sh --help
vulnerable    -    known vulnerabilities in the linked modules and in Go; needs the database, which GOVULNDB may name
current       -    lists the direct modules and pinned tools that have newer versions; needs the network
install       -    installs the Debian packages that the other steps use; needs root
'

help() {
  cat <<'TEXT'
test.sh: run the checks and tests that go test ./... leaves out

Usage:
  test.sh [--strict] ci         the steps that CI runs after go test ./...
  test.sh [--strict] all        every step except vms, vulnerable, current and install
  test.sh [--strict] STEP...    the named steps

A step that lacks root or a tool is reported as skipped. With --strict, that is a failure.
A failed step does not stop the run. The last lines list each step's result.

Steps:
TEXT
  awk 'NF { print "  " $0 }' <<<"$steps"
  printf '\nExit codes: 0 no step failed, 1 a step failed, 2 usage.\n'
}

usage_error() {
  printf 'test.sh: %s\nnext: see ./scripts/test.sh --help\n' "$1" >&2
  exit 2
}

# skip REASON reports work that was left out. The scripts that the steps call print the same word.
skip() { printf 'SKIPPED: %s\n' "$1"; }

# has NEED reports whether a requirement is met. NEED is one of the words below or a program's name.
has() {
  case $1 in
    linux) [ "$(uname -s)" = Linux ] ;;
    root) [ "$(id -u)" -eq 0 ] ;;
    namespaces) unshare --net --mount --pid --fork true 2>/dev/null ;;
    user-namespaces) unshare --map-root-user --net true 2>/dev/null ;;
    checkout) [ -e .git ] && has git ;;
    *) command -v "$1" >/dev/null ;;
  esac
}

# with 'NEED...' COMMAND... runs the command if all requirements are met, and reports it as skipped otherwise.
with() {
  local need
  for need in $1; do
    if ! has "$need"; then
      case $need in
        linux) need=Linux ;;
        *namespaces) need='permission to create namespaces' ;;
        checkout) need='a Git checkout' ;;
      esac
      skip "$2 needs $need"
      return
    fi
  done
  "${@:2}"
}

gotest() { go run ./scripts/kit/gotest "$@"; }

step_format() {
  local unformatted
  unformatted=$("$(go env GOROOT)/bin/gofmt" -l agent cmd fsm scripts transport)
  if [ -n "$unformatted" ]; then
    printf 'gofmt would change:\n%s\n' "$unformatted"
    return 1
  fi
  go mod tidy -diff
  go mod verify
  ./scripts/release/licenses.sh --check
  with git ./scripts/mutants/run.sh --check
}

step_lint() {
  local script tools=${XDG_CACHE_HOME:-$HOME/.cache}/usher-ci/golangci-lint-$linter
  if [ -x "$tools/golangci-lint" ] || GOBIN=$tools go install "github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$linter"; then
    "$tools/golangci-lint" run ./...
  else
    skip "golangci-lint $linter could not be installed"
  fi
  for script in scripts/*.sh scripts/*/*.sh scripts/*/*/*.sh .ci/run; do bash -n "$script"; done
  with shellcheck shellcheck -x scripts/*.sh scripts/*/*.sh scripts/e2e/*/run.sh scripts/e2e/wine/cluster.sh \
    scripts/e2e/containers/compose.sh scripts/e2e/printed/{dev,restore,tour}.sh scripts/release/*/*.sh .ci/run
}

step_vet() {
  GOOS=linux go vet ./...
  GOOS=linux go vet -tags lab ./cmd/usher
  GOOS=windows GOARCH=amd64 go vet ./...
  GOOS=darwin GOARCH=arm64 go vet ./...
}

core=(
  ./agent/cluster/consensus/... ./agent/cluster/membership/... ./agent/cluster/rpc/... ./agent/door/... ./agent/library/...
  ./agent/scheduler/... ./agent/wire/... ./transport/...
)

race_detector() { gotest -race "$@"; }

step_race() { with "$(go env CC)" race_detector "${core[@]}"; }

step_race_rest() {
  # shellcheck disable=SC2046 # import paths contain no spaces
  with "$(go env CC)" race_detector $(go list ./... | grep -vxF -f <(go list "${core[@]}"))
}

step_upgrade() {
  local tests='TestRollingUpgrade/b73e5aa|TestEveryReleaseDecidesLikeThisVersion/b73e5aa|TestDataDirectoriesOfEveryReleaseOpen/c6c2a2d/(together|lost-node)'
  USHER_TESTS=e2e with 'linux checkout' gotest -run "$tests" ./cmd/usher ./fsm
}

step_smoke() {
  USHER_TESTS=e2e with linux gotest -run 'TestDemoCommandsWorkAsPrinted|TestDevAgentsJoinReplaceEachOtherAndCleanUp' ./cmd/usher
}

# These tests of scripts/e2e need the programs that only the step frameworks provides.
framework_tests='TestEveryJobFinishesAndEveryClientGetsTheNewVersion|TestEverySaveLastsOrFailsVisibly|TestUsersLeaveASlowOrBrokenServerAndLoseNothing'

step_tests() {
  local own_steps='/(scripts/e2e/monitoring|agent/engine/apps)$'
  # shellcheck disable=SC2046 # import paths contain no spaces
  USHER_TESTS=slow,e2e gotest -skip "$framework_tests" $(go list ./... | grep -vE "$own_steps")
  GOFLAGS="$GOFLAGS -tags=lab" gotest ./cmd/usher
}

step_frameworks() {
  # shellcheck source=scripts/kit/debian.sh
  source scripts/kit/debian.sh
  add_frameworks
  USHER_TESTS=slow,e2e gotest ./agent/engine/apps
  USHER_TESTS=e2e gotest -run "$framework_tests" ./scripts/e2e
}

step_simulations() {
  ./scripts/sim.sh raft --seeds 16
  ./scripts/sim.sh cluster --seeds 2
  ./scripts/sim.sh seats --operations 200000
  ./scripts/sim.sh scheduler --occurrences 20000 --from 2
}

step_mutants() { with checkout ./scripts/mutants/run.sh; }

# verify_unit checks the unit's syntax, and that systemd rates its exposure at 2.0 or less.
verify_unit() {
  # The unit names a binary and a user that may not exist here, so a copy names some that do.
  sed 's#/usr/bin/usher#/bin/true#; s#^User=usher#User=root#; s#^Group=usher#Group=root#' scripts/usher.service >"$work/usher.service"
  systemd-analyze verify --man=no "$work/usher.service"
  if [[ $(systemd-analyze --help) != *--offline* ]]; then
    skip "this systemd-analyze cannot rate a unit that is not installed"
    return
  fi
  systemd-analyze security --no-pager --offline=true --threshold=20 scripts/usher.service | tail -n 1
}

step_deployment() {
  with systemd-analyze verify_unit
  ./scripts/netns.sh
  with 'linux root namespaces strace systemd-analyze setpriv ip' ./scripts/e2e/sandbox/run.sh
}

step_systemd() {
  with 'linux root namespaces checkout debootstrap dpkg ip jq micromamba' ./scripts/e2e/systemd/run.sh
  with 'linux root namespaces checkout debootstrap dpkg ip curl' ./scripts/e2e/restart/run.sh
  with 'linux root namespaces debootstrap ip micromamba' ./scripts/e2e/appdata/run.sh
  with 'linux root namespaces debootstrap ip micromamba curl' ./scripts/e2e/importer/run.sh
}

step_pages() {
  with 'linux root namespaces debootstrap ip micromamba chromium' ./scripts/e2e/pages/run.sh
  with 'linux root namespaces debootstrap ip micromamba chromium curl jq' ./scripts/e2e/refresh/run.sh
}

step_balancer() { with 'linux root namespaces debootstrap ip micromamba openssl chromium' ./scripts/e2e/balancer/run.sh; }

step_printed() { with 'linux root namespaces checkout debootstrap dpkg ip curl jq openssl chromium certutil' ./scripts/e2e/printed/run.sh; }

step_vagrant() { with 'linux root namespaces debootstrap dpkg ip vagrant ssh socat curl' ./scripts/e2e/vagrant/run.sh; }

step_ansible() { with 'linux root namespaces checkout debootstrap dpkg ip ansible-playbook ssh curl jq' ./scripts/e2e/ansible/run.sh; }

step_vms() { with 'linux root namespaces debootstrap ip vagrant libvirtd virsh qemu-system-x86_64 qemu-img curl' ./scripts/e2e/vms/run.sh; }

step_containers() {
  local needs='linux root namespaces ip skopeo umoci ruby curl'
  with "$needs" ./scripts/e2e/containers/run.sh
  with "$needs podman crun iptables openssl" ./scripts/e2e/containers/run.sh --compose
}

step_lab() {
  ./scripts/lab.sh rolling
  ./scripts/lab.sh smoke --seed 1
}

step_monitoring() { USHER_TESTS=e2e with 'aiosmtpd prometheus promtool' gotest ./scripts/e2e/monitoring; }

step_proxies() { ./scripts/e2e/proxies/run.sh; }

step_address() { with 'linux root namespaces ip curl dig unbound keepalived' ./scripts/e2e/address/run.sh; }

step_edge() {
  with systemd-analyze systemd-analyze security --no-pager --offline=true --threshold=20 scripts/usher-edge.service | tail -n 1
  with 'linux root namespaces ip nft curl openssl' ./scripts/e2e/edge/run.sh
}

step_applications() { ./scripts/e2e/applications/run.sh && ./scripts/e2e/applications/run.sh --only apps; }

step_qlik() {
  USHER_TESTS=e2e with 'node npm' gotest -run TestDriverAndMockAgreeWithQliksOwnClient ./agent/engine/qlik
  USHER_TESTS=cluster gotest -run TestParallelQlikReloadsPassTheirQVDFilesDownAChain ./agent/clustertest
}

step_clients() {
  with linux ./scripts/e2e/clients/run.sh
  with 'linux firefox-esr user-namespaces ip' ./scripts/e2e/firefox/run.sh
}

step_providers() {
  with 'node npm curl' ./scripts/e2e/oidc/run.sh
  with 'linux root namespaces apt-get ip curl kinit' ./scripts/e2e/samba/run.sh
}

step_packages() {
  local targets target
  targets=$(go run ./scripts/release targets)
  for target in $targets; do
    printf '%s\n' "$target"
    GOOS=${target%/*} GOARCH=${target#*/} go build -o /dev/null ./cmd/usher
  done
  with 'linux root namespaces checkout dpkg ip' ./scripts/e2e/packages/run.sh
  with 'linux checkout' ./scripts/release/reproducible.sh --quick
}

step_wine() { with 'linux root namespaces debootstrap wixl ip curl' ./scripts/e2e/wine/run.sh; }

# Each system links different code. The tool is installed first, because go run would build it for that system too.
step_vulnerable() {
  local system code=0 tools=${XDG_CACHE_HOME:-$HOME/.cache}/usher-ci/govulncheck-$govulncheck
  [ -x "$tools/govulncheck" ] || GOBIN=$tools go install "golang.org/x/vuln/cmd/govulncheck@$govulncheck"
  for system in linux windows darwin; do
    printf '%s\n' "$system"
    GOOS=$system "$tools/govulncheck" ${GOVULNDB:+-db "$GOVULNDB"} ./cmd/usher || code=1
  done
  return "$code"
}

step_current() { with checkout ./scripts/current.sh; }

# Debian's archive keeps only the current version of a package, so the Debian release determines these versions.
step_install() {
  local packages=(
    gcc libc6-dev shellcheck                            # race, lint
    chromium slapd krb5-kdc krb5-admin-server krb5-user # tests
    systemd strace                                      # deployment
    vagrant openssh-client socat                        # vagrant
    ansible-core jq                                     # ansible, printed
    skopeo umoci procps ruby                            # containers
    podman crun netavark aardvark-dns iptables          # containers
    nftables iproute2 e2fsprogs util-linux mount        # lab
    nginx haproxy caddy                                 # proxies
    unbound keepalived bind9-dnsutils                   # address
    python3 sqlite3 node-serve-static                   # tests
    prometheus python3-aiosmtpd                         # monitoring
    curl nghttp2-client python3-grpcio libnss3-tools    # clients
    firefox-esr r-cran-shiny jupyter-notebook python3-ipykernel
    wixl            # wine
    debootstrap rpm # packages
  )
  with 'root apt-get' install_debian "${packages[@]}"
}

install_debian() {
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "$@" >/dev/null
}

# expand WORD prints the steps that a word of the command line selects.
expand() { awk -v word="$1" '$1 == word || $2 == word || (word == "all" && $2 == "ci") { print $1 }' <<<"$steps"; }

# run STEP runs one step and appends its result to the summary.
run() {
  local began=$SECONDS code result=ok
  printf '\n== %s\n' "$1"
  # In a condition or before ||, bash would ignore set -e throughout the step.
  set +e
  (
    set -e
    "step_${1//-/_}"
  ) 2>&1 | tee "$work/log"
  code=${PIPESTATUS[0]}
  set -e
  grep -E '^ *SKIPPED' "$work/log" | sed -E 's/^ *SKIPPED:? */    skipped: /' >"$work/skips" || true
  if [ "$code" -ne 0 ] || { [ "$strict" = yes ] && [ -s "$work/skips" ]; }; then
    result=FAILED failed=yes
  elif [ -s "$work/skips" ]; then
    result=skipped
  fi
  printf '%-8s %-13s %5d s\n' "$result" "$1" $((SECONDS - began)) | cat - "$work/skips" >>"$work/summary"
}

main() {
  local word chosen='' step
  strict=no failed=no
  for word in "$@"; do
    case $word in
      -h | --help) help && return ;;
      --strict) strict=yes ;;
      -* | '') usage_error "unknown option $word" ;;
      *)
        [ -n "$(expand "$word")" ] || usage_error "there is no step $word"
        chosen+=" $(expand "$word")"
        ;;
    esac
  done
  [ -n "$chosen" ] || usage_error "name ci, all or a step; the default tests run with go test ./..."

  exec </dev/null # nothing here may prompt
  # The scripts that the steps call build with the same options, so every package is compiled once.
  GOFLAGS="$(! has go || go env GOFLAGS) -trimpath" # the step install needs no Go
  export GOFLAGS CGO_ENABLED=0 PATH=$PATH:/usr/sbin:/sbin
  export USHER_TESTS=cluster
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  trap 'exit 130' INT
  for step in $chosen; do run "$step"; done
  printf '\n== results after %d s\n' "$SECONDS"
  cat "$work/summary"
  [ "$failed" = no ]
}

main "$@"
