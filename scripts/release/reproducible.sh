#!/usr/bin/env bash
# Tests that building the same commit twice produces identical releases. See --help.
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../kit/lib.sh"
cd "$(dirname "$0")/../.."

help() {
  cat <<'TEXT'
reproducible.sh: build the last commit twice, and compare

Usage:
  reproducible.sh [--quick] [--target OS/ARCH]

Two checkouts in two places run release.sh for one platform (linux/amd64). The second has another
HOME, another path to the modules, and a build cache of its own:
  without --quick   an empty cache, so nothing from the first build is reused. Takes minutes.
  --quick           a cache that holds only compiled dependencies. This checks that compiling and
                    linking usher's own code is reproducible, and trusts Go for the rest. Takes
                    half a minute if the first build has a warm cache.

Exit codes: 0 the sums are the same, 1 they differ, or a build failed, 2 the command line is wrong.
TEXT
}

parse() {
  quick=no target=linux/amd64
  while [ $# -gt 0 ]; do
    case $1 in
      -h | --help) help && exit 0 ;;
      --quick) quick=yes ;;
      --target)
        target=${2:?--target needs a value}
        shift
        ;;
      *) usage_error "unknown argument $1" ;;
    esac
    shift
  done
}

# checkout DIR creates a clean checkout of the last commit.
checkout() {
  git init --quiet "$1"
  git -C "$1" fetch --quiet --no-tags --depth 1 "$PWD" "$(git rev-parse HEAD)"
  git -C "$1" -c advice.detachedHead=false checkout --quiet FETCH_HEAD
}

# packages prints the paths of the compiled dependencies in Go's build cache.
packages() {
  GOFLAGS=-mod=readonly CGO_ENABLED=0 GOAMD64=v1 GOARM64=v8.0 "$@" \
    go list -trimpath -deps -export -f '{{if not (and .Module .Module.Main)}}{{.Export}}{{end}}' ./cmd/usher ./scripts/release
  # nfpm is built for the host platform, and contains no usher code.
  GOFLAGS=-mod=readonly CGO_ENABLED=0 GOAMD64=v1 GOARM64=v8.0 \
    go -C scripts/release/package list -trimpath -deps -export -f '{{.Export}}' github.com/goreleaser/nfpm/v2/cmd/nfpm
}

# seed_cache CACHE fills CACHE with the index of Go's build cache and the compiled dependencies. Go rebuilds whatever is
# missing, so an omission only costs time.
seed_cache() {
  local from
  from=$(go env GOCACHE)
  mkdir -p "$1"
  (cd "$from" && find . -name '*-a' -print0 | tar -c --null -T - -f -) | tar -x -C "$1" -f -
  packages env GOOS="${target%/*}" GOARCH="${target#*/}" | while read -r file; do
    [ -z "$file" ] || cp "$file" "$1/${file#"$from"/}"
  done
}

main() {
  local modules
  parse "$@"
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  local second=$work/a/longer/path
  mkdir -p "$second/home" "$second/tmp"
  checkout "$work/one"
  checkout "$second/two"
  "$work/one/scripts/release.sh" --target "$target" --out "$work/first" >/dev/null
  [ "$quick" = no ] || seed_cache "$second/cache"
  modules=$(go env GOMODCACHE)
  ln -s "$modules" "$second/modules"
  HOME=$second/home TMPDIR=$second/tmp GOCACHE=$second/cache GOMODCACHE=$second/modules \
    "$second/two/scripts/release.sh" --target "$target" --out "$second/out" >/dev/null
  printf 'first\n%s\nsecond\n%s\n' "$(<"$work/first/SHA256SUMS")" "$(<"$second/out/SHA256SUMS")"
  # Every installer has its own product code.
  cmp <(grep -v '\.msi$' "$work/first/SHA256SUMS") <(grep -v '\.msi$' "$second/out/SHA256SUMS")
}

main "$@"
