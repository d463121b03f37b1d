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
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests build the released commits.
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable # so that a new release is tested in its first week
          check-latest: true
      - run: .ci/run
      - run: ./scripts/test.sh current | sed "s/^/    /" | tee -a "$GITHUB_STEP_SUMMARY"
        if: ${{ !cancelled() && github.event_name == 'schedule' }}
