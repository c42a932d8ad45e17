# The entry point for people and for CI. `make` without a target lists all targets.
#
# Every cargo call that compiles the workspace uses `--release --workspace`. With one profile and
# one set of features, RocksDB is compiled only once for build, test, clippy and bench
# (docs/decisions/0005-one-profile.md).

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# The target directory is outside the checkout, so that a new clone can use the compiled RocksDB.
export CARGO_TARGET_DIR ?= $(HOME)/.cache/raftkv/target
# rustup installs cargo here. A shell that was started before that does not have it in PATH yet.
export PATH := $(PATH):$(HOME)/.cargo/bin

# boot/ is a workspace of its own, with its own profile and target directory. Its image is built for
# the host's target, so other hosts than x86_64 leave it out of their checks.
BOOT_TARGET_DIR := $(CARGO_TARGET_DIR)/boot
BOOT := --locked --release --manifest-path boot/Cargo.toml --target-dir $(BOOT_TARGET_DIR)
IS_X86_64 := $(filter x86_64,$(shell uname -m))

.PHONY: help setup toolchain packaging build demo boot boot-demo boot-run boot-check test test-page test-metrics test-conformance test-kubernetes test-upgrade test-long sim mutants model check bench deb tarball test-deploy fmt clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## Install what building, testing and checking need and is missing
	@scripts/setup compiler lints

toolchain:
	@scripts/setup compiler

build: toolchain ## Build raftkv and raftkv-cli
	cargo build --locked --release --workspace --bins

demo: build ## Start three nodes and give a tour: put, get, kill the leader, catch up
	@scripts/demo-tour

boot: toolchain ## Build the image that boots without an operating system, and its tools (docs/boot.md)
	$(if $(IS_X86_64),,$(error the image can be built only on x86_64 Linux))
	cargo build $(BOOT) --features image

boot-demo: boot ## Boot three machines in QEMU: put, get, reset the leader, reset all, try bad disks
	@scripts/setup qemu
	@$(BOOT_TARGET_DIR)/release/raftkv-boot-demo $(BOOT_TARGET_DIR)/release/raftkv-boot

boot-run: boot ## Boot three machines in QEMU, and keep them running until Enter is pressed
	@scripts/setup qemu
	@$(BOOT_TARGET_DIR)/release/raftkv-boot-demo $(BOOT_TARGET_DIR)/release/raftkv-boot --hold

boot-check:
	cargo fmt --manifest-path boot/Cargo.toml --check
	cargo clippy $(BOOT) $(if $(IS_X86_64),--features image) -- -D warnings
	cargo clippy $(BOOT) --tests -- -D warnings

test: build ## Run every test
	@scripts/test

test-page: build ## Test the page in a browser
	@scripts/setup page browser
	npm --prefix raftkv/tests/page test --silent

test-metrics: build ## Try the alerts and the dashboard with a real Prometheus and a cluster in trouble
	@scripts/setup prometheus
	cargo test --locked --release --workspace --test monitoring

test-conformance: build ## Run etcd's own tests and the storage tests of Kubernetes on raftkv (needs Go)
	@scripts/test-conformance

test-kubernetes: build ## Run a real API server of Kubernetes on a cluster whose leader is killed (the first time a quarter of an hour)
	@scripts/setup kube-apiserver
	cargo test --locked --release --workspace --test kubernetes -- --ignored --nocapture

test-upgrade: build ## Upgrade a cluster of the first release under load, and go back (the first time some minutes)
	@scripts/setup released
	cargo test --locked --release --workspace --test operations -- --ignored first_release

test-long: build $(if $(IS_X86_64),boot-demo) ## Run the tests that take minutes
	cargo test --locked --release --workspace --no-fail-fast --test watches --test etcd --test streaming --test compaction -- --ignored --nocapture --test-threads 1

SEEDS ?= 1000
sim: toolchain ## Run the simulator on SEEDS seeds from SEED on, or from a random one; with SEED alone, that one with its trace
	cargo build --locked --release --workspace --bin raftkv-sim
	$(CARGO_TARGET_DIR)/release/raftkv-sim $(if $(SEED),--seed $(SEED)) $(if $(and $(SEED),$(filter file default,$(origin SEEDS))),--trace,--seeds $(SEEDS))

mutants: toolchain ## Plant bugs in a copy of the tree, one at a time; each must be caught (takes up to an hour)
	scripts/mutants

model: toolchain ## Go through every state of the core in small configurations (docs/model.md; about eight minutes, up to 12 GiB)
	cargo test --locked --release --workspace --test model -- --include-ignored --nocapture --test-threads 1

check: setup ## rustfmt, clippy and rustdoc with warnings denied, the crates' dependency arrows, the page, and instruction counts
	@scripts/setup page
	npm --prefix raftkv/tests/page run check --silent
	cargo fmt --all --check
	cargo fmt --manifest-path raft/freestanding/Cargo.toml --check
	cargo clippy --locked --release --workspace --all-targets -- -D warnings
	cargo clippy --locked --release --manifest-path raft/freestanding/Cargo.toml -- -D warnings
	@$(MAKE) --no-print-directory boot-check
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --release --workspace --no-deps --document-private-items
	cargo test --locked --release --workspace --test house
	cargo bench --locked --workspace --bench instructions

bench: setup build ## Run the benches, and compare raftkv's own protocol with HTTP
	cargo bench --locked --workspace --bench '*'
	$(CARGO_TARGET_DIR)/release/compare --only raftkv --raftkv-http --clients 64 --seconds 5

packaging:
	@scripts/setup packaging

deb: build packaging ## Build the Debian package in dist/
	@scripts/package deb

tarball: deb ## Build a tarball with the same files for other systems in dist/
	@scripts/package tarball

test-deploy: deb ## Install, found, kill and upgrade a cluster of three Debian machines in containers, as root
	@scripts/test-deploy

fmt: ## Format the code
	cargo fmt --all
	cargo fmt --manifest-path raft/freestanding/Cargo.toml
	cargo fmt --manifest-path boot/Cargo.toml
	@scripts/setup page
	npm --prefix raftkv/tests/page run format --silent

clean: ## Remove what was built of raftkv itself; RocksDB and the other dependencies stay
	cargo clean --release --workspace
	cargo clean $(BOOT) --package raftkv-boot
