# Runs the tests that take too long for every change, once a week. `make test-containers` is not among
# them, because it starts a container runtime and a kubelet, which need a whole machine with cgroup v1.
name: Long tests

on:
  schedule:
    - cron: "43 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target:
          - test-long
          - test-upgrade
          - test-conformance
          - test-kubernetes
          - test-ecosystem
          - test-robustness
          - test-power-loss
          - test-deploy
          - sim
          - model
          - fuzz
          - mutants
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      # ci.yml has the reasons for the image and the options.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # `make test-upgrade` builds the last release.
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install Go, which builds etcd and its tests
        uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - name: Install micromamba, which provides the programs of `make test-ecosystem`
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make ${{ matrix.target }}
      - name: Keep the logs and the failing inputs of the fuzz targets
        if: failure() && matrix.target == 'fuzz'
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-artifacts
          path: |
            target/fuzz/*.log
            target/fuzz/*-crash-*
            target/fuzz/*-oom-*
            target/fuzz/*-timeout-*
