name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suites:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          # The mixed clusters build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      # `make sqs-check` installs the AWS CLI and Terraform from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      # Root is needed for the suites that inject network and disk faults.
      - run: sudo env "PATH=$PATH" "BUILD_CACHE=$RUNNER_TEMP/trellis" CI=true make nightly
      - if: ${{ !cancelled() }}
        run: sudo env "PATH=$PATH" "BUILD_CACHE=$RUNNER_TEMP/trellis" make fault-report
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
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
