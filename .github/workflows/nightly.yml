name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The suites of `make nightly`.
  suite:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - {target: test-nightly, cache: releases}
          - {target: connector-check, cache: frameworks}
          - {target: model, cache: simulation}
          - {target: sim, cache: simulation}
          - {target: chaos, cache: server}
          - {target: disks, cache: server}
          - {target: new-seeds, cache: server}
          - {target: soak, cache: server}
          - {target: memory-check, cache: server}
          - {target: tolerance-check, cache: server}
          - {target: api-check, cache: server}
          - {target: sqs-check, cache: server}
          - {target: seeded-bugs, cache: test}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          # The mixed clusters build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/make
        with:
          arguments: ${{ matrix.target }}
          cache: ${{ matrix.cache }}
      # The results, and the histories and logs of failed runs.
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: output-${{ matrix.target }}
          path: output
          if-no-files-found: ignore

  report:
    needs: suite
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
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
      - uses: ./.github/actions/make
        with:
          arguments: fault-report
          cache: report
      - uses: actions/upload-artifact@v7
        with:
          name: fault-report
          path: dist/fault-report.md

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install nightly --profile minimal && cargo +nightly install --locked cargo-fuzz
      - run: make fuzz

  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: sh tests/scripts/install.sh rust && sh tests/scripts/cargo.sh install --locked cargo-deny
      - run: make deny
