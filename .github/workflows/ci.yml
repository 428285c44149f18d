name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # The servers are Debian packages, and the lints and compile-error snapshots depend on the Rust version.
      image: rust:1.95-bookworm
      # Reaps the processes that the tests orphan.
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The compatibility tests build earlier releases.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ci/test.sh

  portable:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
      - run: rustup update stable --no-self-update
      - run: ci/platforms.sh native
      - run: cargo check --locked --package lockattr --features mongodb,mysql-tls,postgres-tls,redis-tls
      - if: runner.os == 'macOS'
        run: cargo run --locked --package lockattr-cli -- run --url sqlite:locks.db --key ci -- true
