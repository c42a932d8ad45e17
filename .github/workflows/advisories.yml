# An advisory can appear without any change to raftkv. This check therefore runs every day, and a
# pull request runs it only if it changes the dependencies.
name: Advisories

on:
  schedule:
    - cron: "17 5 * * *"
  pull_request:
    paths: [Cargo.lock, crates/boot/Cargo.lock, deny.toml]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install micromamba, which provides cargo-deny
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make check-advisories
