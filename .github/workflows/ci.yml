# The same checks as .ci/run, in parallel. `make check` compares the jobs with the `ci` rows of tests/suites.txt.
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
    name: ${{ matrix.suites }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {suites: check docs, cache: check}
          - {suites: test, cache: test}
          - {suites: test-long, cache: test}
          - {suites: test-compat, cache: compat}
          - {suites: test-upgrade test-faults, cache: upgrade}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/suites
        with:
          suites: ${{ matrix.suites }}
          cache: ${{ matrix.cache }}
