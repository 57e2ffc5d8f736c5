name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # `make check` compares these jobs with the `nightly` rows of tests/suites.txt.
  suite:
    name: ${{ matrix.suites }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {suites: test-nightly, cache: releases}
          - {suites: connectors, cache: frameworks}
          - {suites: model, cache: simulation}
          - {suites: sim, cache: simulation}
          - {suites: chaos, cache: server}
          - {suites: disks, cache: server}
          - {suites: new-seeds, cache: server}
          - {suites: soak, cache: server}
          - {suites: memory, cache: server}
          - {suites: tolerance, cache: server}
          - {suites: api, cache: server}
          - {suites: sqs, cache: server}
          - {suites: seeded-bugs, cache: test}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
        with:
          # The mixed clusters build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/suites
        with:
          suites: ${{ matrix.suites }}
          cache: ${{ matrix.cache }}
      # The results, and the histories and logs of failed runs.
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: output-${{ matrix.suites }}
          path: output
          if-no-files-found: ignore

  report:
    needs: suite
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: output-*
          path: outputs
      # Several suites write files of the same name, with one result per line.
      - name: Collect the results
        run: |
          mkdir -p ~/.cache/trellis/results
          for file in outputs/*/results/*.jsonl; do cat "$file" >>~/.cache/trellis/results/"${file##*/}"; done
      - uses: ./.github/actions/suites
        with:
          suites: fault-report
          cache: report
      - uses: actions/upload-artifact@v7
        with:
          name: fault-report
          path: dist/fault-report.md

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install nightly --profile minimal && cargo +nightly install --locked cargo-fuzz
      - run: tests/run fuzz

  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: sh tests/scripts/install.sh rust && sh tests/scripts/cargo.sh install --locked cargo-deny
      - run: tests/run deny
