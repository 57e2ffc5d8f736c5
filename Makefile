# `make run` and `make test` install everything they need on a fresh Debian or Ubuntu.
#
# Build output goes to $(BUILD_CACHE) (default ~/.cache/trellis), outside the checkout. The first build compiles RocksDB
# and takes about 15 minutes on two cores.

SHELL := /bin/sh
CARGO := sh tests/scripts/cargo.sh
NODES ?= 3
BASE_PORT ?= 11300
DATA_DIR ?= trellis-data
PREFIX ?= /usr/local
OUT ?= dist
ROUNDS ?= 20
SEED ?= 1
SECONDS ?= 60
CRATES ?= service

.PHONY: help run test quick check build install bench bench-managed bench-peers bench-scale bench-history bench-micro soak chaos fault-report fmt deny model fuzz clean-data disks seeded-bugs sim check-deploy check-dashboard check-scripts reference screenshots kustomize package k8s-check compose-check api-check memory-check sqs-check bench-sqs

define HELP
Build and run
  run              Build and start a local cluster; Ctrl-C stops it (NODES=$(NODES) BASE_PORT=$(BASE_PORT) DATA_DIR=$(DATA_DIR))
  build            Build trellis and trellis-bench
  install          Build trellis and copy it to PREFIX/bin (PREFIX=$(PREFIX) DESTDIR=)
  package          Build the archive, Debian package, chart and image (OUT=$(OUT) IMAGE_REPOSITORY=trellis)
  clean-data       Delete the data of "make run" (DATA_DIR=$(DATA_DIR))

Develop
  test             Run the tests
  quick            Check formatting and conventions, and run the in-process tests of some crates (CRATES="$(CRATES)")
  check            Check formatting, conventions and clippy, and run the next three targets
  check-deploy     Check the files in deploy/
  check-dashboard  Type-check and lint the dashboard
  check-scripts    Lint the GitHub workflows, the installation and packaging scripts, and Python checks
  fmt              Format the Rust code
  deny             Check the licenses and advisories of dependencies (needs cargo-deny)
  kustomize        Regenerate deploy/kustomize from the chart
  reference        Regenerate docs/reference from the code
  screenshots      Regenerate docs/images (BASE_PORT=$(BASE_PORT))

Longer tests
  k8s-check        Test the chart on Kubernetes under load and faults (IMAGE=registry/trellis:tag)
  compose-check    Kill, drain and upgrade nodes behind HAProxy under load; needs root (ROUNDS=$(ROUNDS))
  api-check        Test the HTTP API with requests generated from its OpenAPI document (EXAMPLES=30 SEED=$(SEED))
  sqs-check        Test the SQS protocol with 100,000 messages under faults, then with the AWS CLI, sqs-consumer,
                   Spring Cloud AWS and Terraform; 20 minutes, needs micromamba, npm and Maven
  memory-check     Fill and overload nodes that have 256 MiB each; 10 minutes, needs root (CASES="jobs sends")
  model            Model-check the protocol (SEED=$(SEED) SECONDS=$(SECONDS) for the random walks)
  sim              Simulate whole nodes with faults (SEEDS=1..50 SECONDS=25; SEED=n replays one run)
  soak             Kill and freeze nodes under load and count lost jobs; needs root (ROUNDS=$(ROUNDS))
  chaos            Inject faults into real clusters; 20 minutes, needs root (SEED=$(SEED); MINUTES=n for random pairs of
                   faults; STORY=name for one scenario, STORY=groups:name to run it with two groups)
  disks            Run nodes on faulty disks; 15 minutes, needs root (DISKS="power-cut slow-follower" SEED=$(SEED) CUTS=10)
  seeded-bugs      Verify that the tests detect deliberate bugs; 30 minutes (BUGS=name,name; INSTRUMENTS=name,name
                   selects other test suites)
  fault-report     Regenerate docs/fault-report.md from the results of these tests
  fuzz             Fuzz the protocol decoders (needs cargo-fuzz and a nightly compiler)

Benchmarks (BENCH="..." passes further arguments)
  bench            Compare Trellis with beanstalkd
  bench-managed    Measure webhooks, the HTTP API and CPU time against baselines; 8 minutes (ONLY=webhooks,sends ROUNDS=5)
  bench-peers      Compare Trellis with other durable queues; 15 minutes, or hours with FULL=1 (PEERS="redis etcd"
                   LOADS="put:256 cycle:64" CONNECTIONS="1 16" DEPTH=1 BYTES=8192 SECONDS=3 ROUNDS=3)
  bench-scale      Measure with many tubes, connections and jobs (ONLY="ready storms" JOBS=10000000 GONE=5000000 MINUTES=10)
  bench-history    Measure lookups, memory and throughput with message history; 10 minutes, needs root (BASELINE=binary)
  bench-sqs        Compare the SQS protocol with ElasticMQ and the HTTP API; 5 minutes, needs Java 17 and Maven
  bench-micro      Measure the time and allocations of apply, encoding, decoding and the log (BENCH="apply put")
endef

help:
	@: $(info $(HELP))

run:
	@sh tests/scripts/install.sh build
	@sh tests/scripts/first.sh
	@$(CARGO) build --release --package trellis --bin trellis
	@. tests/scripts/cache.sh; echo "the binary is $$CARGO_TARGET_DIR/release/trellis" >&2; exec "$$CARGO_TARGET_DIR/release/trellis" local --nodes $(NODES) --data-dir $(DATA_DIR) --base-port $(BASE_PORT)

build:
	@sh tests/scripts/install.sh build
	@sh tests/scripts/first.sh
	@$(CARGO) build --release --package trellis --package trellis-bench --bins
	@. tests/scripts/cache.sh; echo "the binaries are trellis and trellis-bench in $$CARGO_TARGET_DIR/release" >&2

install:
	@d="$(DESTDIR)$(PREFIX)/bin"; until [ -e "$$d" ]; do d=$$(dirname "$$d"); done; [ -w "$$d" ] || \
		{ echo "install: $$d is not writable; try PREFIX=\$$HOME/.local" >&2; exit 1; }
	@sh tests/scripts/install.sh build
	@sh tests/scripts/first.sh
	@$(CARGO) build --release --package trellis --bin trellis
	@. tests/scripts/cache.sh; install -D -m 755 "$$CARGO_TARGET_DIR/release/trellis" "$(DESTDIR)$(PREFIX)/bin/trellis"
	@echo "installed: $(DESTDIR)$(PREFIX)/bin/trellis" >&2

# Earlier releases are built before the tests start, so that the compiler does not compete with them. If such a build
# fails, only the tests that need it fail.
test:
	@sh tests/scripts/install.sh clients
	@sh tests/scripts/install.sh nextest
	@$(CARGO) test --workspace --no-run --test options
	@for release in 500ebc8 1f0abf3; do sh tests/scripts/old.sh $$release >/dev/null || true; done
	@$(CARGO) xtask test

quick:
	@sh tests/scripts/install.sh nextest
	@$(CARGO) fmt --all --check
	@$(CARGO) xtask tidy
	@$(CARGO) nextest run --profile quick $(addprefix --package=,$(patsubst trellis-trellis,trellis,$(CRATES:%=trellis-%)))

check: check-deploy check-dashboard check-scripts
	@sh tests/scripts/install.sh build
	@$(CARGO) fmt --all --check
	@$(CARGO) xtask tidy
	@$(CARGO) clippy --workspace --all-targets -- --deny warnings

fmt:
	@$(CARGO) fmt --all

# Checks the chart, alert rules, Grafana dashboard and load balancer configuration without a cluster.
check-deploy:
	@sh tests/scripts/install.sh deploy
	@. tests/scripts/cache.sh; "$$BUILD_CACHE/deploy/bin/python" deploy/tests/check.py

check-dashboard:
	@sh tests/scripts/install.sh dashboard
	@sh tests/dashboard/check.sh

check-scripts:
	@sh tests/scripts/install.sh scripts
	@. tests/scripts/cache.sh; actionlint
	@shellcheck --external-sources --severity=warning deploy/package.sh tests/scripts/install.sh tests/sqs/run.sh tests/sqs/tools/*.sh tests/scripts/bench_sqs.sh
	@sh tests/scripts/install.sh python
	@. tests/scripts/cache.sh; for directory in tests/memory tests/openapi tests/sqs; do \
		for words in "ruff check --no-cache" "ruff format --check --no-cache" "mypy --cache-dir=/dev/null"; do \
		(cd $$directory && "$$BUILD_CACHE/deploy/bin/python" -m $$words) || exit 1; done; done

reference:
	@sh tests/scripts/install.sh build
	@UPDATE_REFERENCE=1 $(CARGO) test --workspace --bin trellis reference::

screenshots: build
	@sh tests/scripts/install.sh clients
	@. tests/scripts/cache.sh; mkdir -p docs/images; sh tests/dashboard/run.sh screenshots.js "$$CARGO_TARGET_DIR/release/trellis" docs/images $(BASE_PORT)

package:
	@sh tests/scripts/install.sh package
	@sh tests/scripts/first.sh
	@$(CARGO) build --locked --release --package trellis --bin trellis
	@. tests/scripts/cache.sh; sh deploy/package.sh "$$CARGO_TARGET_DIR/release/trellis" "$(OUT)"

# Runs the Compose file's cluster in network namespaces.
compose-check: build
	@sh tests/scripts/install.sh deploy
	@. tests/scripts/cache.sh; TRELLIS_BIN="$$CARGO_TARGET_DIR/release/trellis" "$$BUILD_CACHE/deploy/bin/python" deploy/tests/compose_check.py $(ROUNDS)

api-check: build
	@. tests/scripts/cache.sh; EXAMPLES=$(or $(EXAMPLES),30) SEED=$(SEED) sh tests/scripts/api.sh "$$CARGO_TARGET_DIR/release/trellis"

sqs-check: build
	@. tests/scripts/cache.sh; SQS_MESSAGES=100000 sh tests/sqs/run.sh "$$CARGO_TARGET_DIR/release/trellis"
	@. tests/scripts/cache.sh; sh tests/sqs/tools/run.sh "$$CARGO_TARGET_DIR/release/trellis"

memory-check: build
	@sh tests/scripts/install.sh memory
	@. tests/scripts/cache.sh; python3 -B tests/memory/check.py "$$CARGO_TARGET_DIR/release/trellis" $(CASES)

# Uses the current kubectl context. See deploy/tests/k8s_check.py for the requirements.
k8s-check:
	@IMAGE='$(IMAGE)' python3 deploy/tests/k8s_check.py

kustomize:
	@sh tests/scripts/install.sh deploy
	@. tests/scripts/cache.sh; "$$BUILD_CACHE/deploy/bin/python" deploy/tests/check.py --write

bench: build
	@sh tests/scripts/install.sh test
	@. tests/scripts/cache.sh; $(CARGO) run --quiet --release --package trellis-bench --bin trellis-bench -- side-by-side --trellis "$$CARGO_TARGET_DIR/release/trellis" $(BENCH)

bench-history: build
	@sh tests/scripts/install.sh memory
	@$(CARGO) build --quiet --release --package trellis-bench --bin trellis-bench
	@. tests/scripts/cache.sh; python3 -B tests/memory/history.py "$$CARGO_TARGET_DIR/release/trellis" "$$CARGO_TARGET_DIR/release/trellis-bench" $(BASELINE)

# SECONDS and ROUNDS are passed on only if the user set them, because the benchmark has its own defaults.
asked = $(if $(filter command environment,$(firstword $(origin $(1)))),$($(1)))
PEERS_KNOBS = $(if $(PEERS),--peers "$(PEERS)") $(if $(LOADS),--loads "$(LOADS)") $(if $(CONNECTIONS),--connections "$(CONNECTIONS)") \
	$(if $(DEPTH),--depth $(DEPTH)) $(if $(BYTES),--body-bytes $(BYTES)) $(if $(FULL),--full) \
	$(if $(call asked,SECONDS),--seconds $(SECONDS)) $(if $(call asked,ROUNDS),--rounds $(ROUNDS))

bench-managed: build
	@sh tests/scripts/install.sh managed
	@. tests/scripts/cache.sh; ulimit -n "$$(ulimit -H -n)"; PATH="$$BUILD_CACHE/peers:$$PATH:/usr/sbin" \
		"$$CARGO_TARGET_DIR/release/trellis-bench" managed --trellis "$$CARGO_TARGET_DIR/release/trellis" \
		--rounds $(or $(call asked,ROUNDS),5) $(if $(ONLY),--only "$(ONLY)") $(BENCH)

bench-peers: build
	@sh tests/scripts/install.sh peers
	@. tests/scripts/cache.sh; PATH="$$BUILD_CACHE/peers:$$PATH" "$$CARGO_TARGET_DIR/release/trellis-bench" peers \
		--trellis "$$CARGO_TARGET_DIR/release/trellis" $(PEERS_KNOBS) $(BENCH)

bench-scale: build
	@. tests/scripts/cache.sh; "$$CARGO_TARGET_DIR/release/trellis-bench" scale --trellis "$$CARGO_TARGET_DIR/release/trellis" \
		$(if $(ONLY),--only "$(ONLY)") $(if $(JOBS),--jobs $(JOBS)) $(if $(GONE),--gone $(GONE)) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(BENCH)

bench-sqs: build
	@sh tests/scripts/bench_sqs.sh $(BENCH)

bench-micro:
	@sh tests/scripts/install.sh build
	@$(CARGO) bench --quiet --package trellis-bench --bench micro -- $(if $(BENCH),"$(BENCH)")

# Uses release builds, so that the measured pauses are realistic.
soak:
	@sh tests/scripts/install.sh test
	@$(CARGO) build --release --package trellis --bin trellis
	@. tests/scripts/cache.sh; export TRELLIS_BIN="$$CARGO_TARGET_DIR/release/trellis" TRELLIS_ROUNDS=$(ROUNDS) TRELLIS_MESSAGES=100000; \
		$(CARGO) test --release --package trellis-tests --test api --test cluster -- --nocapture --test-threads 1 failover:: silence:: leases:: && \
		$(CARGO) test --release --package trellis-tests --test long -- --nocapture --test-threads 1
	@$(CARGO) test --release --package trellis-node --test idle_hour

# Uses release builds, because a run must reach 500 acknowledged operations per second.
chaos:
	@sh tests/scripts/install.sh test
	@$(CARGO) build --release --package trellis --bin trellis --package trellis-chaos --package trellis-chaos-disk
	@. tests/scripts/cache.sh; "$$CARGO_TARGET_DIR/release/trellis-chaos" run --binary "$$CARGO_TARGET_DIR/release/trellis" \
		--results "$$BUILD_CACHE/results/chaos.jsonl" --keep "$$BUILD_CACHE/kept" --seed $(SEED) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(if $(STORY),--story '$(STORY)') $(CHAOS)

# All suites write their results to the same directory.
fault-report:
	@$(CARGO) build --release --package trellis-chaos --bin trellis-chaos
	@. tests/scripts/cache.sh; "$$CARGO_TARGET_DIR/release/trellis-chaos" report --results "$$BUILD_CACHE/results" --out docs/fault-report.md

# Explores small configurations exhaustively and larger ones randomly, then removes each protocol rule in turn.
model:
	@sh tests/scripts/install.sh build
	@$(CARGO) run --quiet --release --package trellis-sim -- model exhaustive
	@$(CARGO) run --quiet --release --package trellis-sim -- model walk --seed $(SEED) --seconds $(SECONDS)
	@$(CARGO) run --quiet --release --package trellis-sim -- model mutations --seed $(SEED)

# With SEED=n, the run's history is kept.
sim:
	@sh tests/scripts/install.sh build
	@$(CARGO) build --quiet --release --package trellis-sim
	@. tests/scripts/cache.sh; mkdir -p "$$BUILD_CACHE/results"; "$$CARGO_TARGET_DIR/release/trellis-sim" whole \
		$(if $(filter command,$(origin SEED)),--seed $(SEED),--seeds $(or $(SEEDS),1..50) --results "$$BUILD_CACHE/results/sim.jsonl") \
		$(if $(filter command,$(origin SECONDS)),--seconds $(SECONDS)) --histories "$$BUILD_CACHE/kept/sim" $(SIM)

seeded-bugs:
	@sh tests/scripts/install.sh test
	@. tests/scripts/cache.sh; SEEDED_RESULTS="$$BUILD_CACHE/results/seeded-bugs.jsonl" \
		$(CARGO) xtask seeded-bugs $(if $(BUGS),--only $(BUGS)) $(if $(INSTRUMENTS),--with $(INSTRUMENTS))

# The slow-follower scenario needs an idle machine.
disks:
	@sh tests/scripts/install.sh build
	@$(CARGO) build --release --package trellis --package trellis-chaos-disk --bins
	@. tests/scripts/cache.sh; "$$CARGO_TARGET_DIR/release/trellis-chaos-disk" story $(DISKS) --seed $(SEED) \
		--rounds $(or $(CUTS),10) --out "$$BUILD_CACHE/results/disks.jsonl"

fuzz:
	@cd crates/wire && cargo +nightly fuzz run decoder -- -max_total_time=60
	@cd crates/wire && cargo +nightly fuzz run adf -- -max_total_time=60

# Advisories come last, because their database may be unreachable.
deny:
	@cargo deny check licenses bans sources
	@cargo deny check advisories

clean-data:
	@rm -rf $(DATA_DIR)
