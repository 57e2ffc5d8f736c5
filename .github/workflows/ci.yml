name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/cache@v4
        with:
          path: ~/.cache/trellis
          key: ci-${{ hashFiles('Cargo.lock', 'tests/scripts/*.sh', 'crates/store/build/*.rs') }}
          restore-keys: ci-
      # Root is needed for the tests that inject network and disk faults.
      - run: sudo env "PATH=$PATH" "BUILD_CACHE=$HOME/.cache/trellis" "CARGO_TARGET_DIR=$RUNNER_TEMP/target" CI=true .ci/run
      - name: Make the cache readable
        run: sudo chown -R "$(id -u)" ~/.cache/trellis
