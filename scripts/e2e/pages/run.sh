#!/usr/bin/env bash
# Checks that open pages keep their work, in Chromium, on three Debian machines with the shipped units. Pages of deployed Shiny apps go
# through lost connections, lost agents and an upgrade. A Streamlit page, a Gradio job and a Jupyter kernel go through a restart of all
# nodes. It needs root, debootstrap, micromamba, Chromium and a cgroup2 mount.
#
#   ./scripts/e2e/pages/run.sh [PART...]    the parts are gaps, endings, upgrade and others; USHER_BINARY may name the binary
set -euo pipefail
# shellcheck source=scripts/kit/lib.sh
. "$(dirname "$0")/../../kit/lib.sh"
# shellcheck source=scripts/kit/debian.sh
. "$(dirname "$0")/../../kit/debian.sh"
# shellcheck source=scripts/kit/machines.sh
. "$(dirname "$0")/../../kit/machines.sh"
cd "$(dirname "$0")/../../.."

show_logs() { for n in "${!init[@]}"; do guest "$n" journalctl --no-pager -o cat -n 15; done; }

inside() {
  trap 'power_off_all 2>/dev/null' EXIT
  create_cluster
  "$work/pages" --profile "$work/profile" --machines "${init[*]}" "$@" || fail "a page has not behaved as promised"
}

main() {
  local apps
  work=$(mktemp -d)
  trap 'rm -rf --one-file-system "$work"' EXIT
  make_image scripts/e2e/pages/files/*
  build_usher -ldflags='-s -w -buildid=next'
  apps=$work/image/root
  cp "$binary" "$apps/next"
  cp -r "$apps/python" "$apps/data"
  echo 'data: true' >"$apps/data/usher-app.yaml"
  CGO_ENABLED=0 go build -trimpath -o "$work/pages" ./scripts/e2e/pages
  unshare --net --mount "$self" --inside "$work" "$@"
}

case ${1:-} in
  -h | --help) help ;;
  --boot) boot "$2" "$3" ;;
  --inside) work=$2 && inside "${@:3}" ;;
  *) main "$@" ;;
esac
