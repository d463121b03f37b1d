#!/usr/bin/env bash
# Breaks usher on purpose, one bug at a time, and shows that the tests notice. See --help.
set -euo pipefail
cd "$(dirname "$0")/.."

help() {
  cat <<'TEXT'
mutants.sh: seeded bugs, each with the test that has to notice it

Usage:
  mutants.sh [--only 'door-*,NAME'] [--within DURATION] [--verbose]   try them
  mutants.sh --check                                                  do they still fit the code? a second
  mutants.sh --list

A bug is scripts/mutants/AREA-WHAT.patch: a patch that git can apply, and on top of it

  Bug: what is broken, in one line
  Promise: which promise that breaks
  Test: PACKAGE TEST

The test must be in the default tier, pass without the patch and fail with it. Anything else is a failure:
  SURVIVED                        it passes with the bug, too: the test is what is missing
  DOES NOT APPLY, DOES NOT BUILD  the code has changed: break the new code in the same way
  NO SUCH TEST, FAILS ANYWAY      it was renamed or skipped, or fails without the bug
  HUNG, CRASHED                   it ended without a word, so nobody would know why

To add one, break the code as somebody could by mistake, git diff -- FILE into the patch, and
take the change back. Keep them few: each guards a promise of docs/reliability.md or
docs/security.md, and goes with it.

The work is done in a copy of the tree, with what is not committed, so nothing else is disturbed.
--within bounds the whole; bugs that there is no time for are SKIPPED, aloud, others each time.
Exit codes: 0 all that were tried are caught, 1 one is not, 2 usage.
TEXT
}

case ${1:-} in -h | --help) help && exit ;; esac
exec go run ./scripts/mutants "$@"
