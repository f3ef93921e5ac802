# `make run` and `make test` work on a fresh Debian 13 with Rust; on Debian 12 the tests also need JDK 25.
# `make help` lists all targets.
# Tests use Cargo's dev profile. The shipped binary, benchmarks and long runs use the release profile.

CARGO ?= cargo
# With Debian's ccache, RocksDB (most of a first build) is compiled once per machine instead of once per
# checkout and profile.
export PATH := /usr/lib/ccache:$(PATH)
CARGO_TARGET_DIR ?= $(CURDIR)/target
BIN := $(CARGO_TARGET_DIR)/release
TEST_BIN := $(CARGO_TARGET_DIR)/debug
# Data directory of `make run`. Delete it to start with an empty cluster.
DATA ?= $(CURDIR)/target/standalone
# Extra arguments for `make run`, for example RUN_ARGS="--replicas 3".
RUN_ARGS ?=
# `make unit` and `make e2e` run the tests whose names contain FILTER; `make e2e` runs the test binaries that TEST names.
FILTER ?=
TEST ?= gate together alone
# The coverage check of sim-product needs about 500 seeds.
SEEDS ?= $(if $(filter sim-product,$(MAKECMDGOALS)),0..500,0..200)
# Name filter for `make planted` (default: all bugs), and the time budget per bug.
PLANTED ?=
PLANTED_SECONDS ?= 600
# A separate target directory: otherwise Cargo would link the crates with planted bugs into the product.
PLANTED_TARGET := $(CURDIR)/target/planted/target
# How long `make soak` keeps starting rows, and which rows (default: all): make soak SOAK_ARGS="--rows torn-writes,all-faults".
SOAK_MINUTES ?= 60
SOAK_ARGS ?=
# Time per target of `make fuzz`, and which targets (default: all).
FUZZ_SECONDS ?= 60
FUZZ_TARGETS ?=
# Extra arguments for the benchmark targets, for example BENCH_ARGS="--rows pipelined,leader-killed".
BENCH_ARGS ?=
# Runs of each build or system in a comparison.
BENCH_RUNS ?= 5

# The image that `make image-tar` and `make release` build, `make publish` pushes and `make e2e-k8s` installs.
IMAGE ?= flotilla:0.5.0
# The binary in that image. Default: build the release binary.
K8S_PROGRAM ?=
# Extra arguments for `make e2e-k8s`, for example K8S_ARGS="--steps killed --values my-storage-class.yaml".
K8S_ARGS ?=
CHART_TOOLS := $(CARGO_TARGET_DIR)/chart-tools
CHART_CHECK := charts/tests/check.py --tools $(CHART_TOOLS) --program $(TEST_BIN)/flotilla

# Builds always select the whole workspace: with fewer packages, Cargo picks other features and compiles everything again.
RELEASE := $(CARGO) build --release --locked --workspace
# The release binary with fail points, for the long tests. Only the top crate differs from the shipped binary.
RELEASE_UNDER_TEST := $(RELEASE) --bin flotilla --features flotilla-broker/fail-points
# The binary that tests run. Naming a test enables the features that tests use, including fail points.
UNDER_TEST := $(CARGO) build --locked --workspace --bin flotilla
# Builds the release that the upgrade tests start from, unless FLOTILLA_RELEASES provides it.
PREVIOUS_RELEASE := $(shell sed -n 's/^pub const PREVIOUS: .*"\(.*\)";/\1/p' e2e/src/released.rs)
BUILD_PREVIOUS := $(if $(FLOTILLA_RELEASES),,.ci/build-release $(PREVIOUS_RELEASE))
PREVIOUS_BIN := $(CARGO_TARGET_DIR)/releases/$(PREVIOUS_RELEASE)/flotilla

# Fails if one of the binaries $(1) has fail points.
REJECT_FAIL_POINTS = if grep -l FLOTILLA_FAIL_POINTS $(1); then \
	echo "that binary has fail points: enable the feature only in dev-dependencies" >&2; exit 1; fi

# `make release` has compilers and a target directory of its own, because its binaries must run on older systems.
PORTABLE := $(CARGO_TARGET_DIR)/portable
MACHINES := x86_64 aarch64
PORTABLE_BINS := $(MACHINES:%=$(PORTABLE)/%-unknown-linux-gnu/release/flotilla)
RELEASE_FILES := target/publish

# `make install` installs into PREFIX/bin.
PREFIX ?= /usr/local

.PHONY: help run build install dist release release-test publish site audit first-message fmt fmt-check lint doc test test-programs test-build test-all unit e2e chart chart-golden image-tar e2e-k8s test-failover client-view controllers-gone mixed sim sim-product sim-group planted storage nemesis soak scale fuzz bench bench-release bench-peers verify

help: ## list the targets
	@grep -E '^[a-z0-9-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z0-9-]+):.*## /\1|/' | awk -F'|' '{printf "  make %-16s %s\n", $$1, $$2}'

run: build ## build and start a whole cluster in one process
	$(BIN)/flotilla standalone --data $(DATA) $(RUN_ARGS)

build: ## install the build dependencies and build the binary
	@.ci/install build
	@echo "building; docs/install.md says how long the first time takes"
	$(RELEASE) --bin flotilla
	@$(call REJECT_FAIL_POINTS,$(BIN)/flotilla)

install: build ## install the binary into /usr/local/bin, or elsewhere: make install PREFIX=~/.local
	@mkdir -p $(DESTDIR)$(PREFIX)/bin
	strip --strip-debug -o $(DESTDIR)$(PREFIX)/bin/flotilla $(BIN)/flotilla

dist: build ## build a tar archive, a Debian package and an RPM package in target/dist
	@.ci/install dist
	@.ci/dist $(BIN)/flotilla target/dist

release: ## build the archives, packages and image for x86-64 and arm64, and the chart, in target/publish; needs micromamba
	@.ci/install release
	@$(CHART_CHECK) --tools-only
	.ci/portable-build $(PORTABLE) $(MACHINES)
	@$(call REJECT_FAIL_POINTS,$(PORTABLE_BINS))
	@.ci/release $(RELEASE_FILES) $(IMAGE) $(CHART_TOOLS)/bin/helm4 $(PORTABLE_BINS)

release-test: ## lint and run those files on a minimal Debian, on glibc 2.28 and under qemu-user, also on the data of all releases; needs root
	@.ci/install release-test
	@toolchain=$$(.ci/portable-toolchain $(PORTABLE)) && e2e/release-test $(RELEASE_FILES) "$$toolchain"

publish: ## upload those files to the registry of IMAGE and to the releases of GITHUB_REPOSITORY
	@.ci/install publish
	@.ci/publish $(RELEASE_FILES) $(IMAGE) $(CHART_TOOLS)/bin/helm4

first-message: ## measure the time from a clean clone to the first message
	@.ci/first-message

fmt: ## format the code
	$(CARGO) fmt --all

fmt-check: ## check the formatting without changing files
	$(CARGO) fmt --all --check

lint: ## run clippy, shellcheck, ruff and mypy; warnings are errors
	@.ci/install lint
	@.ci/lint-scripts
	$(CARGO) clippy --locked --workspace --all-targets -- -D warnings

doc: ## build the API documentation; warnings are errors
	@.ci/install build
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --no-deps --document-private-items

site: ## build the manual as a searchable site in target/site, and check its links
	@.ci/install site
	@.ci/site

test: test-build ## run the CI tests: unit, storage, simulator, compatibility, smoke and chart
	@.ci/test gate

test-programs:
	@.ci/install test
	$(UNDER_TEST) --test gate --example install_clients
	-@.ci/reuse-build --offer $(CARGO_TARGET_DIR)

test-build: test-programs ## install and build everything that `make test` needs
	$(CARGO) build --locked --workspace --exclude flotilla-e2e --test '*'
	$(CARGO) unit --locked --no-run
	@$(TEST_BIN)/examples/install_clients gate
	@$(CHART_CHECK) --tools-only

test-all: test-build ## also run the client matrix, browser, network partition and schema tests; needs root
	@.ci/install test-all
	@$(TEST_BIN)/examples/install_clients
	@$(BUILD_PREVIOUS)
	@.ci/test all

unit: ## run the unit tests: make unit FILTER=pop::
	@.ci/install unit
	@.ci/test unit $(FILTER)

e2e: ## run the integration tests: make e2e TEST=together FILTER=pop::
	@.ci/install $(if $(filter together alone,$(TEST)),test-all,test)
	$(if $(filter gate together alone,$(TEST)),$(UNDER_TEST) $(TEST:%=--test %))
	@.ci/test cargo $(TEST:%=--test %) -- $(FILTER)

chart: test-programs ## check the Helm chart: lint, golden files, Kubernetes schemas and the metrics that alerts use
	$(CHART_CHECK)

chart-golden: test-programs ## update the chart's golden files
	$(CHART_CHECK) --update

image-tar: $(if $(K8S_PROGRAM),,build) ## build target/flotilla-image.tar without a container engine
	charts/image/archive.py flotilla --program $(or $(K8S_PROGRAM),$(BIN)/flotilla) --name $(IMAGE) --out target/flotilla-image.tar

e2e-k8s: ## test the chart under official clients, in the current Kubernetes context or else in a cluster of its own, as root
	@.ci/install test
	@charts/tests/check.py --tools $(CHART_TOOLS) --tools-only
	$(CHART_TOOLS)/bin/python -B e2e/kubernetes/run.py --image $(IMAGE) --tools $(CHART_TOOLS) $(K8S_PROGRAM:%=--program %) $(K8S_ARGS)

# Like `make soak`, these long runs enforce the upper bounds on wall-clock time; see e2e/src/timing.rs.
client-view controllers-gone mixed nemesis scale: export FLOTILLA_TIME_BOUNDS := 1

test-failover: client-view ## measure failed sends and pauses of official Java clients when a node is killed; takes minutes
client-view:
	@.ci/install test-all
	$(RELEASE_UNDER_TEST)
	$(CARGO) test --release --locked --workspace --test alone -- client_view:: --ignored --nocapture

controllers-gone: ## run clients for ten minutes without controllers while nodes crash and restart
	@.ci/install test-all
	$(RELEASE_UNDER_TEST)
	$(CARGO) test --release --locked --workspace --test together -- controllers_gone:: --ignored --nocapture

mixed: ## run all message types for an hour with one random kill per minute: make mixed MIXED_MINUTES=10 MIXED_SEED=1
	@.ci/install test-all
	$(RELEASE_UNDER_TEST)
	$(CARGO) test --release --locked --workspace --test together -- mixed_traffic:: --ignored --nocapture

sim: ## simulate whole clusters over many seeds: make sim SEEDS=0..1000
	@.ci/install build
	$(RELEASE) --bin flotilla-sim
	$(BIN)/flotilla-sim --seeds $(SEEDS)

sim-product: ## simulate all features together, and count what the seeds reach: make sim-product SEEDS=0..2000
	@.ci/install build
	$(RELEASE) --bin flotilla-sim
	$(BIN)/flotilla-sim --product --seconds 10 --coverage --seeds $(SEEDS)

sim-group: ## simulate single Raft groups, which is faster: make sim-group SEEDS=0..2000
	@.ci/install build
	$(RELEASE) --bin flotilla-sim
	$(BIN)/flotilla-sim --group --seeds $(SEEDS)

planted: ## check that the simulator finds planted bugs: make planted PLANTED=vote PLANTED_SECONDS=60
	$(CARGO) run --release --locked -p flotilla-planted -- target/planted
	$(CARGO) build --release --locked --manifest-path target/planted/Cargo.toml --target-dir $(PLANTED_TARGET) \
		-p flotilla-simulator --bin flotilla-sim-planted --features planted
	CARGO_TARGET_DIR=$(PLANTED_TARGET) $(PLANTED_TARGET)/release/flotilla-sim-planted --planted "$(PLANTED)" --budget $(PLANTED_SECONDS)

storage: ## test the log exhaustively with torn writes, corruption, crashes and I/O errors
	FLOTILLA_TEST_SIZE=full $(CARGO) test --release --locked --workspace --test 'storage_*' -- --nocapture

nemesis: ## inject all faults at once; needs root: make nemesis NEMESIS_SECONDS=3600 NEMESIS_FAULTS=kills,pauses,cuts,damage,busy
	$(RELEASE_UNDER_TEST)
	$(CARGO) test --release --locked --workspace --test alone -- nemesis:: --ignored --nocapture

soak: ## run the long fault tests with wall-clock bounds and append the results to target/soak.md; needs root
	@.ci/install test-all
	$(RELEASE_UNDER_TEST) --bin flotilla-sim --bin flotilla-soak
	@$(BUILD_PREVIOUS)
	$(BIN)/flotilla-soak --minutes $(SOAK_MINUTES) $(SOAK_ARGS)

scale: ## run cases of production size in control groups, print their ratios, and simulate 30 nodes; needs root and 40 GB of disk
	@.ci/install test
	$(RELEASE_UNDER_TEST) --bin flotilla-sim
	$(BIN)/flotilla-sim --scenario thirty-nodes --seed 1
	FLOTILLA_BIN=$(abspath $(BIN))/flotilla FLOTILLA_TEST_SIZE=full $(CARGO) test --locked --workspace --test alone -- scale::$(FILTER)

fuzz: ## fuzz the parsers: make fuzz FUZZ_SECONDS=300 FUZZ_TARGETS=apply_file
	@.ci/install build
	@.ci/fuzz $(FUZZ_SECONDS) $(FUZZ_TARGETS)

audit: ## check Cargo.lock against the RustSec advisories
	@.ci/audit

bench: build ## run the benchmarks and write target/bench/<time>.json
	@mkdir -p target/bench
	$(BIN)/flotilla bench matrix --out target/bench/$$(date -u +%Y-%m-%dT%H-%M-%SZ).json $(BENCH_ARGS)

bench-release: build ## compare the cost of a message with the previous release, in alternating runs
	@mkdir -p target/bench $(dir $(PREVIOUS_BIN))
ifeq ($(FLOTILLA_RELEASES),)
	@$(BUILD_PREVIOUS)
else
	@.ci/install bench-release
	zstd -dqf -o $(PREVIOUS_BIN) $(FLOTILLA_RELEASES)/$(PREVIOUS_RELEASE)/flotilla.zst && chmod 755 $(PREVIOUS_BIN)
endif
	$(BIN)/flotilla bench matrix --against $(PREVIOUS_BIN) --runs $(BENCH_RUNS) --out target/bench/release.json $(BENCH_ARGS)

bench-peers: build ## compare with Kafka and RocketMQ, and write the results to target/bench; BENCH_ARGS=--docs updates the manual
	@.ci/install test
	$(CARGO) build --locked --workspace --example bench_peers
	FLOTILLA_BIN=$(BIN)/flotilla $(TEST_BIN)/examples/bench_peers --runs $(BENCH_RUNS) $(BENCH_ARGS)

verify: ## run the CI checks and build the documentation and the release binary; changes no source file
	$(MAKE) fmt-check lint doc test build
