# The same checks as .ci/run, in parallel.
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
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: check, cache: check, arguments: check}
          - {name: main, cache: test, arguments: test}
          - {name: long, cache: test, arguments: test-long}
          - {name: compat, cache: compat, arguments: test-compat}
          - {name: upgrade-faults, cache: upgrade, arguments: 'test TIERS="upgrade faults"'}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/make
        with:
          arguments: ${{ matrix.arguments }}
          cache: ${{ matrix.cache }}
