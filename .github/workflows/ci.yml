name: CI

on:
  push:
    branches: [main]
  pull_request:
  # A release waits for these checks.
  workflow_call:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The oldest supported Rust and Debian. Some tests mount file systems and trace processes, and
      # the tests of process supervision need an init process that reaps orphans.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The instruction counts may be compared with an earlier commit.
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install Go, which builds etcd
        uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - name: Install Node.js, which tests the dashboard and runs an example of the manual
        uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install Java, which runs an example of the manual
        uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - name: Install micromamba, which provides SeaweedFS, cargo-deny and actionlint
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/raftkv/rocksdb
            ~/.cache/raftkv/tools
          key: raftkv-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'storage/build/*', 'scripts/setup') }}
      - run: make check
      - run: make test
      - run: make test-tools
      - run: make check-packages

  macos:
    runs-on: macos-15
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - name: Build and start the CLI, which includes the client library
        run: cargo run --locked --package raftkv-cli -- --version

  book:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install micromamba, which provides mdBook
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: make book
      - uses: actions/upload-artifact@v4
        with:
          name: book
          path: dist/book
          if-no-files-found: error
          retention-days: 7
