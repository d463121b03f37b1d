name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1" # Compilers and systems change even in a week without commits.

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        go: [oldstable, stable] # the two supported releases, so a new one is tested in its first week
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests build the released commits.
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: ${{ matrix.go }}
          check-latest: true
      - run: .ci/run
      - run: ./scripts/test.sh current | sed "s/^/    /" | tee -a "$GITHUB_STEP_SUMMARY"
        if: ${{ !cancelled() && github.event_name == 'schedule' }}
