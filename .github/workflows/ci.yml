# The scripts decide what is tested, so that each job can be repeated on a contributor's machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # This is `rust-version` in Cargo.toml. A newer Clippy has new warnings, which the gate treats as errors.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  tests:
    name: Tests as an ordinary user
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: tests/run

  gate:
    name: Full gate
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - name: Free disk space for the build and the throwaway root
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - uses: actions/checkout@v6
        with:
          # Some tests read the commits of earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: sudo -E env "PATH=$PATH" .ci/run all
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: gate-logs
          path: target/gate
