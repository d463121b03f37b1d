#!/usr/bin/env bash
# Lists the direct modules and the pinned tools that have a newer version. It changes nothing. A version that cannot be looked up is
# reported as skipped, so that it is not taken for current. Run it as ./scripts/test.sh current.
set -euo pipefail
cd "$(dirname "$0")/.."

# ADR 0002 says why.
held=' github.com/hashicorp/raft github.com/hashicorp/memberlist github.com/hashicorp/raft-boltdb/v2 '
held+='github.com/urfave/cli/v3 go.yaml.in/yaml/v4 '

# compare FILE NAME PINNED LATEST prints a line unless the pinned version is the latest.
compare() {
  local file=$1 name=$2 pinned=$3 latest=$4 note=''
  if [ -z "$latest" ]; then
    printf 'SKIPPED: the latest version of %s in %s could not be looked up\n' "$name" "$file"
    return
  fi

  # A pin such as 3.12 follows the patch releases, and a mirror may lag behind a pin.
  [[ $latest != "$pinned".* ]] || return 0
  [ "$(printf '%s\n' "$pinned" "$latest" | sort -V | tail -n 1)" != "$pinned" ] || return 0

  [[ $held != *" $name "* ]] || note=' (held back by ADR 0002)'
  printf '%-44s %s %s -> %s%s\n' "$file" "$name" "$pinned" "$latest" "$note"
}

latest_module() { (cd / && timeout 60 go list -m -f '{{.Version}}' "$1@latest" 2>/dev/null) || true; }

# compare_module FILE MODULE PINNED is like compare, and also reports the next major version, which has a module path of its own.
compare_module() {
  local file=$1 name=$2 pinned=$3 next=$2/v2 latest
  compare "$file" "$name" "$pinned" "$(latest_module "$name")"

  [[ ! $name =~ ^(.+[/.]v)([0-9]+)$ ]] || next=${BASH_REMATCH[1]}$((BASH_REMATCH[2] + 1))
  latest=$(latest_module "$next")

  # Most modules have no next version. One with a hyphen is not released yet.
  [[ -z $latest || $latest == *-* ]] || compare "$file" "$next" "$pinned" "$latest"
}

# A separate module that pins a tool lists that tool's module as indirect, so it is looked up by its command.
modules() {
  local file name version
  for file in $(git ls-files '*go.mod'); do
    while read -r name version; do
      compare_module "$file" "$name" "$version"
    done < <(awk '$1 == "tool" { tool = $2 } /^\t/ && (!/indirect/ || index(tool, $1 "/") == 1) { print $1, $2 }' "$file")
  done
}

# pin FILE VARIABLE prints the value that a script assigns to a variable.
pin() { sed -nE "s/^$2=([^ ]+).*/\1/p" "$1"; }

go_tools() {
  compare go.mod Go "$(sed -nE 's/^go ([0-9]+\.[0-9]+).*/\1/p' go.mod)" "$(latest_module go)"
  compare_module scripts/test.sh github.com/golangci/golangci-lint/v2 "$(pin scripts/test.sh linter)"
  compare scripts/test.sh govulncheck "$(pin scripts/test.sh govulncheck)" "$(latest_module golang.org/x/vuln)"
}

npm_packages() {
  local file name version
  for file in $(git ls-files '*package.json'); do
    while read -r name version; do
      compare "$file" "$name" "$version" "$(timeout 60 npm view "$name" version 2>/dev/null || true)"
    done < <(sed -nE 's/^ {4}"([^"]+)": "([0-9][^"]*)".*/\1 \2/p' "$file")
  done
}

# conda_pins prints the file, name and version of each package from conda-forge, without the dependencies that conda.txt lists too.
conda_pins() {
  {
    grep -H '^[a-z].*=' scripts/e2e/applications/frameworks.txt
    grep -HE '^(jupyterlab|shiny|streamlit)=' scripts/e2e/applications/conda.txt
    git grep -oE '[a-z-]+==[0-9.]+' -- 'scripts/*.sh'
  } | sed -E 's/:/ /; s/=+/ /'
}

conda_packages() {
  local file name version latest
  while read -r file name version; do
    latest=$(timeout 300 micromamba search -c conda-forge "$name" 2>/dev/null </dev/null | awk '$1 == "Version" { print $2; exit }' || true)
    compare "$file" "$name" "$version" "$latest"
  done < <(conda_pins)
}

modules
go_tools
npm_packages
if command -v micromamba >/dev/null; then
  conda_packages
else
  echo 'SKIPPED: the pins from conda-forge need micromamba'
fi
