#!/usr/bin/env bash
# Builds the files of a release. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/kit/lib.sh"
cd "$(dirname "$0")/.."
# shellcheck source=scripts/release/package/windows.sh
. scripts/release/package/windows.sh

help() {
  cat <<'TEXT'
release.sh: build a release

Usage:
  release.sh [VERSION] [--out DIR] [--target OS/ARCH]

Builds the last commit, ignoring uncommitted changes, and writes to DIR (default dist):
  usher-OS-ARCH     a static binary for each platform, or only for --target
and for Linux:
  usher_VERSION_ARCH.deb, usher-VERSION.ARCH.rpm    packages
  usher-image.tar                                   an OCI image for all architectures
  usher-linux-ARCH.tar.gz                           the binary, the scripts that install it, the units and the manual
and for Windows:
  usher-windows-ARCH.zip     the binary, the manual and the licenses
  usher-windows-amd64.msi    the installer, if wixl is installed
and for all:
  usher.cdx.json    the linked modules and their licenses: an SBOM, CycloneDX 1.6
  SHA256SUMS        checksums of all these files

VERSION has the form v1.2.3 or v1.2.3-rc.1, and is what `usher version` prints. If a tag of that name exists, it must
point to the last commit. Without it, the packages get the commit's pseudo-version, and usher reports a development version.

The same commit, VERSION and Go version should produce identical files anywhere; reproducible.sh checks this on one
machine. The SBOM records the Go version. To select one, run for example GOTOOLCHAIN=go1.27.5 release.sh.
The installer and signed files differ from build to build.

To sign the Windows binary and installer with osslsigncode, set these variables. Paths must be absolute.
  USHER_SIGN_PFX              a PKCS#12 file with the certificate and its key
  USHER_SIGN_PASSWORD_FILE    a file with its password, if it has one
  USHER_SIGN_TIMESTAMP_URL    an RFC 3161 server; without it, signatures expire with the certificate

Exit codes: 0 success, 1 failure, 2 usage error.
TEXT
}

parse() {
  version='' out=dist target=''
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) help && exit 0 ;;
      --out | --target)
        [ $# -ge 2 ] || usage_error "$1 needs a value"
        if [ "$1" = --out ]; then out=$2; else target=$2; fi
        shift
        ;;
      *)
        [[ -z $version && $1 =~ ^v[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?$ ]] ||
          usage_error "$1 is not a version such as v1.2.3"
        version=$1
        ;;
    esac
    shift
  done
}

# checkout copies the last commit into a new repository, $work/tree. The go command takes the version from a tag there,
# and no uncommitted file can end up in a binary.
checkout() {
  local commit tagged
  commit=$(git rev-parse HEAD)
  tagged=$(git rev-parse --quiet --verify "refs/tags/$version^{commit}") || tagged=$commit
  [ "$tagged" = "$commit" ] || die "the tag $version points to a different commit"$'\n'"next: git checkout $version, or choose another version"
  [ -z "$(git status --porcelain)" ] || printf 'release.sh: uncommitted changes are not included\n' >&2
  git init --quiet "$work/tree"
  git -C "$work/tree" fetch --quiet --no-tags --depth 1 "$PWD" "$commit"
  git -C "$work/tree" -c advice.detachedHead=false checkout --quiet "$commit"
  [ -z "$version" ] || git -C "$work/tree" update-ref "refs/tags/$version" "$commit"
}

# same_everywhere resets the local Go settings that would affect the binary. It downloads the modules first, because the
# module proxy is one of those settings.
same_everywhere() {
  go mod download
  go -C scripts/release/package mod download
  go -C scripts/release/image mod download
  GOMODCACHE=$(go env GOMODCACHE) GOCACHE=$(go env GOCACHE)
  export GOMODCACHE GOCACHE GOENV=off GOFLAGS=-mod=readonly GOWORK=off
  export CGO_ENABLED=0 GOAMD64=v1 GOARM64=v8.0 GOFIPS140=off
  unset GOEXPERIMENT GODEBUG GOOS GOARCH
}

build() {
  local to=$work/out/usher-${1/\//-}
  [ "${1%/*}" != windows ] || to=$to.exe
  printf '%s\n' "$1"
  GOOS=${1%/*} GOARCH=${1#*/} go build -trimpath -buildvcs=true -ldflags='-s -w' -o "$to" ./cmd/usher
  [ "${1%/*}" != windows ] || sign "$to"
}

# stage copies a package's files, except the binary, into $work/stage/usher. Shell completions and man pages are the
# same on every platform, so a native build generates them.
stage() {
  local to=$work/stage/usher shell
  mkdir -p "$to/completions" "$to/man"
  go build -trimpath -buildvcs=false -ldflags='-s -w' -o "$work/native" ./cmd/usher
  for shell in bash fish; do "$work/native" completion "$shell" >"$to/completions/$shell"; done
  cp scripts/release/package/zsh "$to/completions/zsh"
  "$work/native" docs --man "$to/man"
  gzip -9 --no-name "$to"/man/*
  mkdir "$to/scripts"
  cp -p scripts/{install,provision,lib}.sh scripts/usher{,-apps,-edge}.service scripts/needrestart.conf "$to/scripts"
  stage_manual "$to"
  go -C scripts/release/package build -trimpath -o "$work/nfpm" github.com/goreleaser/nfpm/v2/cmd/nfpm
}

# image BINARY... builds the container image, unless the release has no Linux binary.
image() {
  [ -f "$1" ] || return 0
  go -C scripts/release/image build -trimpath -o "$work/image" .
  "$work/image" -version "$(go version -m "$1" | awk '$1 == "mod" { print $3 }')" -time "$time" "$@" >"$work/packages/usher-image.tar"
}

# pack ARCH builds the archive and the packages for a Linux binary.
pack() {
  local to=$work/stage/usher kind version
  [ -d "$to" ] || stage
  cp "$work/out/usher-linux-$1" "$to/usher"
  "$work/release" archive -time "$time" "$to" >"$work/packages/usher-linux-$1.tar.gz"
  # Read the version from the binary, because VERSION may not have been given.
  version=$(go version -m "$to/usher" | awk '$1 == "mod" { print $3 }')
  cp -R scripts/release/package "$to/scripts"
  find "$to" -exec touch -d "@$time" {} +
  for kind in deb rpm; do
    (cd "$to" && ARCH=$1 VERSION=$version SOURCE_DATE_EPOCH=$time \
      "$work/nfpm" package --config scripts/package/nfpm.yaml --packager "$kind" --target "$work/packages" >/dev/null)
  done
  rm -r "$to/scripts/package"
}

main() {
  local targets time
  parse "$@"
  mkdir -p "$out"
  out=$(cd "$out" && pwd)
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  checkout
  cd "$work/tree"
  same_everywhere
  go build -buildvcs=false -o "$work/release" ./scripts/release
  mapfile -t targets < <("$work/release" targets)
  if [ -n "$target" ]; then targets=("$target"); fi
  mkdir "$work/out" "$work/packages"
  time=$(git log -1 --format=%ct)
  for target in "${targets[@]}"; do build "$target"; done
  "$work/release" sbom -version "$version" "$work"/out/usher-* >"$work/usher.cdx.json"
  for target in "${targets[@]}"; do
    if [ "${target%/*}" = windows ]; then
      pack_windows "$work/release" "$work/out/usher-${target/\//-}.exe" "$time" "$work/windows" "$work/packages"
    fi
    if [ "${target%/*}" = linux ]; then pack "${target#*/}"; fi
  done
  image "$work"/out/usher-linux-*
  find "$work/packages" -type f -exec mv -t "$work/out" {} +
  mv "$work/usher.cdx.json" "$work/out"
  (cd "$work/out" && sha256sum -- * >"$work/SHA256SUMS")
  mv "$work"/out/* "$work/SHA256SUMS" "$out"
  cat "$out/SHA256SUMS"
}

main "$@"
