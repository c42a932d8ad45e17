# The entry point for people and for CI. `make` without a target lists the common targets.
#
# The demo, the quick tests and the checks use the development profile, and the tests at full size
# the profile `full`. Programs that are deployed or measured use the release profile
# (docs/decisions/0005-builds.md).

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# Development builds share `target/` with plain cargo. Release builds use a fixed directory
# outside the checkout, which scripts rely on. CARGO_TARGET_DIR overrides both directories.
RELEASE_TARGET_DIR := $(abspath $(or $(CARGO_TARGET_DIR),$(HOME)/.cache/raftkv/target))
export CARGO_TARGET_DIR := $(abspath $(or $(CARGO_TARGET_DIR),target))
RELEASE_TARGETS := build build-optimized build-compare build-kubernetes-load test-conformance test-ecosystem test-kubernetes test-robustness test-power-loss test-upgrade test-long sim model bench \
	instructions record-instructions deb tarball test-deploy image test-containers check-packages
$(RELEASE_TARGETS): export CARGO_TARGET_DIR := $(RELEASE_TARGET_DIR)

# `--workspace` selects the same features as the tests do, so they share the compiled dependencies.
PROGRAMS := --locked --workspace --bin raftkv --bin raftkv-cli
RELEASE_TESTS := cargo test --locked --release --workspace --no-fail-fast --test integration --
# CI tests only with the profile `full`. With the default profile, the lints would compile RocksDB and
# the build scripts once more.
LINTED := --locked --workspace $(if $(filter-out false,$(CI)),--profile full)
TOOLS := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/raftkv/tools
# rustup installs cargo here. A shell that was started before that does not have it in PATH yet.
export PATH := $(PATH):$(HOME)/.cargo/bin

# crates/boot/ is a separate workspace, with its own profile and target directory. Its image is built for
# the host's target, so the checks skip the image on hosts other than x86_64.
BOOT_TARGET_DIR := $(RELEASE_TARGET_DIR)/boot
BOOT := --locked --release --manifest-path crates/boot/Cargo.toml --target-dir $(BOOT_TARGET_DIR)
IS_X86_64 := $(filter x86_64,$(shell uname -m))

.PHONY: $(RELEASE_TARGETS) help help-all setup toolchain packaging build-dev demo boot boot-demo boot-run boot-check \
	test test-tools test-all test-page test-metrics test-runbooks mutants fuzz lint check \
	check-advisories check-macos book chart fmt clean

##@ Start here

demo: build-dev ## Start three nodes and give a tour: put, get, kill the leader, catch up
	@scripts/demo-tour "$(CARGO_TARGET_DIR)/debug"

test: toolchain ## Run the tests that need only the Rust toolchain, except the long ones
	@scripts/test toolchain

build: toolchain ## Build raftkv and raftkv-cli with the release profile
	cargo build --release $(PROGRAMS)

image: toolchain ## Build the container image localhost/raftkv with podman
	@scripts/setup podman
	cargo build --profile image $(PROGRAMS)
	@scripts/image $(CARGO_TARGET_DIR)/image/raftkv $(CARGO_TARGET_DIR)/image/raftkv-cli

book: ## Build the manual as a site with navigation and search, in dist/book
	@scripts/setup book
	@scripts/manual book dist/book "$(TOOLS)/mdbook/bin/mdbook"

##@ Develop

setup: ## Install the missing tools for building, testing and benchmarking
	@scripts/setup compiler valgrind

toolchain:
	@scripts/setup compiler

build-dev: toolchain ## Build raftkv and raftkv-cli with the development profile
	cargo build $(PROGRAMS)

fmt: ## Format the code
	cargo fmt --all
	cargo fmt --manifest-path crates/boot/Cargo.toml
	@scripts/setup page
	npm --prefix tests/dashboard run format --silent

clean: ## Remove raftkv's own build artifacts, but keep RocksDB and other libraries
	cargo clean --workspace
	cargo clean --release --workspace --target-dir "$(RELEASE_TARGET_DIR)"
	cargo clean $(BOOT) --package raftkv-boot

COMMON_TARGETS := demo test build image book fmt clean check test-all bench deb help-all
help:
	@printf 'Usage: make TARGET [VARIABLE=VALUE]\n\n'
	@for target in $(COMMON_TARGETS); do \
		printf '  %-10s %s\n' $$target "$$(sed -n "s/^$$target:.*## //p" $(MAKEFILE_LIST))"; \
	done

# A line that begins with `##@` starts a group. A target is listed if it has a `##` comment.
help-all: ## List all targets
	@awk -F ':.*## ' 'BEGIN { print "Usage: make TARGET [VARIABLE=VALUE]" } \
		/^##@ / { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  %-22s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Check

check: lint instructions ## Run the formatters and the linters, and count the instructions of the hot paths

lint: toolchain ## Check formatting, lints, rustdoc, dependencies, scripts and workflows
	@scripts/setup lints page python-library
	npm --prefix tests/dashboard run check --silent
	cargo fmt --all --check
	shellcheck .ci/run scripts/{chart,check-macos,check-packages,check-programs,demo-tour,fuzz,image,licenses,optimize,package,setup} \
		scripts/{test,test-conformance,test-judge,test-robustness} tests/testbed/world/guest/{init,install}
	$(TOOLS)/python-lints/bin/ruff check --quiet --no-cache --target-version py315 --config 'src = []' scripts/manual docs/examples tests/containers tests/ecosystem
	$(TOOLS)/python-lints/bin/mypy --strict --scripts-are-modules --cache-dir /dev/null --python-executable $(TOOLS)/python-library/bin/python \
		scripts/manual docs/examples
	$(TOOLS)/actionlint/bin/actionlint .github/workflows/*.yml
	$(TOOLS)/cargo-deny/bin/cargo-deny --locked check licenses bans sources
	@# The examples of the last release stand for the programs of users, so they must compile unchanged.
	sha256sum --check --quiet raftkv/tests/compatibility/examples.sha256
	cargo clippy $(LINTED) --all-targets --features raftkv-fuzz/libfuzzer -- -D warnings
	@$(MAKE) --no-print-directory boot-check BOOT_TARGET_DIR="$(BOOT_TARGET_DIR)"
	RUSTDOCFLAGS="-D warnings" cargo doc $(LINTED) --no-deps --document-private-items

instructions: setup ## Fail if a hot path needs over 10 % more instructions than were recorded
	cargo bench --locked --workspace --bench instructions

record-instructions: setup ## Accept the current instruction counts
	cargo bench --locked --workspace --bench instructions -- --record

check-advisories: ## Check the dependencies for security advisories (needs the internet)
	@scripts/setup advisories
	$(TOOLS)/cargo-deny/bin/cargo-deny --locked check advisories
	$(TOOLS)/cargo-deny/bin/cargo-deny --locked --all-features --manifest-path crates/boot/Cargo.toml check --config deny.toml advisories

check-macos: toolchain ## Type-check the CLI and the client for macOS (needs rustup)
	scripts/check-macos

check-packages: toolchain ## Package the client and the Raft core, and compile the packages
	scripts/check-packages

##@ Test with other tools (ONLY=SCENARIO selects scenarios where noted)

test-all: toolchain ## Run the tests at full size, and those that need other programs (needs Go and root)
	@scripts/test toolchain tools

test-tools: toolchain ## Install a browser, etcd and other tools, and run the tests that need them
	@scripts/test tools

test-page: build-dev ## Test the dashboard in a browser
	@scripts/setup page browser
	npm --prefix tests/dashboard test --silent

test-metrics: build-dev ## Test the alerts and the Grafana dashboard with Prometheus (needs Go and root)
	@scripts/setup prometheus testbed
	cargo test --locked --workspace --test integration -- --include-ignored monitoring::

test-runbooks: build-dev ## Run the manual's procedures on Debian machines (needs Go and root; ONLY)
	@scripts/setup runbooks
	python3 -B tests/ecosystem/run.py runbooks "$(CARGO_TARGET_DIR)/debug" $(ONLY)

test-deploy: deb ## Run `make test-runbooks` with the release build (needs Go and root; ONLY)
	@scripts/setup runbooks
	python3 -B tests/ecosystem/run.py runbooks "$(CARGO_TARGET_DIR)/release" $(ONLY)

test-containers: image ## Run the image, the Compose file and the Helm chart (needs root; ONLY)
	@scripts/setup network containers
	unshare --net --mount --pid --fork --mount-proc python3 -B tests/containers/run.py "$(CARGO_TARGET_DIR)/image" $(ONLY)

##@ Test compatibility

test-conformance: build ## Run etcd's own tests and the storage tests of Kubernetes (needs Go)
	@scripts/test-conformance

test-kubernetes: build ## Run a Kubernetes API server and kill the leader (needs Go; 15 min at first)
	@scripts/setup kube-apiserver
	$(RELEASE_TESTS) --ignored --nocapture kubernetes::

test-ecosystem: build ## Migrate real programs from etcd under faults (needs Go and root; ONLY)
	@scripts/setup ecosystem etcd old-etcd
	python3 -B tests/ecosystem/run.py ecosystem "$(CARGO_TARGET_DIR)/release" $(ONLY)

test-upgrade: build ## Upgrade a cluster of the last release under load, and roll it back
	@scripts/setup released
	$(RELEASE_TESTS) --ignored released_programs:: compatibility::upgrade::

##@ Search for bugs

test-long: build $(if $(IS_X86_64),boot-demo) ## Run the tests that take minutes (the last one needs Go)
	$(RELEASE_TESTS) --ignored --nocapture --test-threads 1 watches:: streaming:: compaction:: shared_limits:: \
		a_node_that_restarts_more_often
	@scripts/setup etcd
	$(RELEASE_TESTS) --ignored --nocapture a_hundred_thousand_times

MINUTES ?= 10
test-robustness: build ## Run the torture test and etcd's judge, for about twice MINUTES minutes (needs Go and root; 12 min more at first)
	@scripts/setup etcd last-release
	scripts/test-robustness "$(CARGO_TARGET_DIR)/release" -seconds $$((60 * $(MINUTES))) -leases 100000 -restores 1000
	@# Only nodes that keep running can show a creep.
	scripts/test-robustness "$(CARGO_TARGET_DIR)/release" -test.run Torture -steps $$((2 * $(MINUTES))) \
		-faults 'partition|pause|slow' -actions 'change|rollback|snapshot|transfer'
	scripts/test-judge "$(CARGO_TARGET_DIR)/release" -seconds $$((30 * $(MINUTES)))

test-power-loss: build ## Cut a node's power and limit its memory in QEMU (needs Debian, Go and root)
	@scripts/setup guest
	$(RELEASE_TESTS) --ignored --test-threads 1 faults::guest::

SEEDS ?= 1000
sim: toolchain ## Simulate SEEDS seeds from SEED or a random seed; SEED alone traces one seed
	cargo build --locked --release --workspace --bin raftkv-sim
	$(CARGO_TARGET_DIR)/release/raftkv-sim $(if $(SEED),--seed $(SEED)) $(if $(and $(SEED),$(filter file default,$(origin SEEDS))),--trace,--seeds $(SEEDS))

model: toolchain ## Explore every state of small Raft groups (many minutes, up to 12 GiB)
	FULL_TESTS=1 cargo test --locked --release -p raftkv-raft --test integration -- --include-ignored --nocapture --test-threads 1 model::

fuzz: toolchain ## Fuzz each parser, or those in TARGETS, for MINUTES minutes
	@scripts/setup fuzz
	scripts/fuzz $(MINUTES) $(TARGETS)

mutants: toolchain ## Plant bugs one at a time, and check that tests catch them (1 to 2 hours)
	scripts/mutants

##@ Measure (docs/benchmarks.md)

bench: setup build-compare ## Run the benchmarks, and compare raftkv's own protocol with HTTP
	cargo bench --locked --workspace --bench '*'
	$(CARGO_TARGET_DIR)/release/compare --only raftkv --raftkv-http --clients 64 --seconds 5

build-compare: build ## Build the program that compares raftkv with etcd
	cargo build --locked --release --workspace --bin compare

build-kubernetes-load: ## Build the load generator for its Kubernetes scenarios (needs Go)
	@scripts/setup go
	go build -C benches/kubernetes -buildvcs=false -o $(CARGO_TARGET_DIR)/release/kubernetes-load .

##@ Package

packaging:
	@scripts/setup packaging

deb: $(if $(OPTIMIZED),build-optimized,build) packaging ## Build the Debian package in dist/; OPTIMIZED=1 uses `make build-optimized`
	@scripts/package deb

tarball: deb ## Build a tarball with the same files for other systems in dist/
	@scripts/package tarball

chart: ## Package the Helm chart in dist/, for the image repository in IMAGE
	$(if $(IMAGE),,$(error name the image without a tag, as in: make chart IMAGE=registry.example/raftkv))
	@scripts/setup helm
	@PATH="$(TOOLS)/helm/bin:$$PATH" scripts/chart "$(IMAGE)"

build-optimized: build build-compare build-kubernetes-load ## Build the server with link-time and profile-guided optimization (needs Go)
	@scripts/optimize

##@ Boot without an operating system (docs/boot.md)

boot: toolchain ## Build the boot image and its tools
	$(if $(IS_X86_64),,$(error the image can be built only on x86_64 Linux))
	cargo build $(BOOT) --features image

boot-demo: boot ## Boot three machines in QEMU: put, get, reset machines, try bad disks
	@scripts/setup qemu
	@$(BOOT_TARGET_DIR)/release/raftkv-boot-demo $(BOOT_TARGET_DIR)/release/raftkv-boot

boot-run: boot ## Boot three machines in QEMU, and keep them running until Enter is pressed
	@scripts/setup qemu
	@$(BOOT_TARGET_DIR)/release/raftkv-boot-demo $(BOOT_TARGET_DIR)/release/raftkv-boot --hold

boot-check:
	cargo fmt --manifest-path crates/boot/Cargo.toml --check
	cargo clippy $(BOOT) $(if $(IS_X86_64),--features image) -- -D warnings
	cargo clippy $(BOOT) --tests -- -D warnings
