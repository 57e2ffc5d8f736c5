# `make run` and `make test` install everything they need on a fresh Debian or Ubuntu.
#
# Build output goes to $(BUILD_CACHE) (default ~/.cache/trellis), outside the checkout.

SHELL := /bin/sh
CARGO := sh tests/scripts/cargo.sh
INSTALL := sh tests/scripts/install.sh
NODES ?= 3
BASE_PORT ?= 11300
DATA_DIR ?= trellis-data
PREFIX ?= /usr/local
OUT ?= dist
ROUNDS ?= 20
SEED ?= 1
SECONDS ?= 60
CRATES ?= service
TIERS ?= main
# Only the command line sets this, because other tools use the name in the environment.
PROFILE =

# $(call server,PROFILE) builds the server, and starts a command in which $$server is its path.
server = . tests/scripts/target.sh; server=$$(sh tests/scripts/server.sh $(1)) || exit;
# All long suites test the same build of the server.
SUITE_SERVER = $(call server,$(or $(PROFILE),fast))
# $(call driver,NAME) likewise builds a program that runs a long suite. Building it together with the server would change the server's
# features. A program is built and run by one command, because another checkout may take the target directory between two.
driver = . tests/scripts/target.sh; $(CARGO) build --profile fast --package $(1) --bin $(1) || exit;
BENCH_BINARIES = $(call server,release) $(CARGO) build --release --package trellis-bench --bin trellis-bench || exit;

.PHONY: help run test test-long test-compat test-upgrade test-faults test-nightly nightly new-seeds check-image quick check server build install bench bench-managed bench-peers bench-scale bench-history bench-micro bench-partial soak chaos fault-report fmt deny model fuzz clean-data disks seeded-bugs sim check-deploy check-dashboard check-php check-scripts docs reference screenshots kustomize package k8s-check compose-check app-check recipe-check connector-check api-check memory-check tolerance-check sqs-check bench-sqs

define HELP
Build and run
  run              Build and start a local cluster, and link the CLI to ./trellis; Ctrl-C stops it
                   (NODES=$(NODES) BASE_PORT=$(BASE_PORT) DATA_DIR=$(DATA_DIR); PROFILE=release for measurements)
  server           Build optimized trellis, and print its path
  build            Build optimized trellis and trellis-bench
  install          Build trellis and copy it to PREFIX/bin (PREFIX=$(PREFIX) DESTDIR=)
  package          Build the archive, Debian package, Composer package, chart and image (OUT=$(OUT) IMAGE_REPOSITORY=trellis MANUAL_URL=)
  docs             Build the manual as a site in OUT/manual, and check its links
  clean-data       Delete the data of "make run" (DATA_DIR=$(DATA_DIR))

Develop
  quick            Check formatting and conventions, and run the in-process tests of some crates (CRATES="$(CRATES)")
  test             Run most in-process tests, some simulation seeds, and a process test of each frontend and of failover
                   (TIERS="main long" runs several tiers)
  test-long        Run the other process tests and simulation seeds that need no root, Git history or other languages
  test-compat      Test with client libraries, SQS SDKs, a browser, nginx and the examples of the manual
  test-upgrade     Test beside the previous release, which it builds from the Git history
  test-faults      Run short network, disk and memory faults; needs root
  check            Check formatting, conventions and clippy, and run the next five targets
  check-image      Compile the server from only the files that the Docker context admits, and check its SBOM
  check-deploy     Check the files in deploy/
  check-dashboard  Type-check and lint the dashboard
  check-php        Lint, analyze and test the Composer package in deploy/php
  check-scripts    Lint the GitHub workflows, the installation and packaging scripts, and Python checks
  fmt              Format the Rust code
  deny             Check the licenses and advisories of dependencies (needs cargo-deny)
  kustomize        Regenerate deploy/kustomize from the chart
  reference        Regenerate docs/reference from the code
  screenshots      Regenerate docs/images (BASE_PORT=$(BASE_PORT))

Longer tests (they share one optimized server; PROFILE=release tests the shipped build instead)
  nightly          Run test-nightly, connector-check, model, sim, chaos, disks, new-seeds, soak, memory-check,
                   tolerance-check, api-check, sqs-check and seeded-bugs; about 4 hours, needs root
  test-nightly     Test current frameworks, the benchmarks and slow variants; needs root and micromamba
  new-seeds        Run sim, model walks, disks and 10 minutes of chaos with seeds that depend on the commit and the date;
                   needs root (FIRST_SEED=n repeats a run)
  k8s-check        Test the chart on Kubernetes under load and faults (IMAGE=registry/trellis:tag)
  compose-check    Kill, drain and upgrade nodes behind HAProxy under load; needs root (ROUNDS=$(ROUNDS))
  app-check        Run every kind of client through planned operations, and Laravel, Symfony and other workers through
                   crashes, a freeze, a slow node and partitions; 20 minutes, needs root and micromamba
  recipe-check     Follow the pages of docs/recipes, kill nodes under their workers, and compare the fates of jobs with
                   the records of Laravel and Symfony; 6 minutes, needs root and micromamba
  connector-check  Check that the PHP package replaces the connectors of Laravel and Symfony, but not an application's own;
                   part of recipe-check, needs micromamba
  api-check        Test the HTTP API with requests generated from its OpenAPI document (EXAMPLES=30 SEED=$(SEED))
  sqs-check        Test the SQS protocol with 100,000 messages under faults, then with the AWS CLI, sqs-consumer,
                   Spring Cloud AWS and Terraform; 20 minutes, needs micromamba
  memory-check     Fill and overload nodes under a memory limit; needs root (SEEDS=1..50 JOBS=2; SEEDS=n replays one
                   draw; CASES="jobs sends" runs single backlogs and loads)
  tolerance-check  Inject hidden faults, ask whether a node may stop, and stop it; 20 minutes, needs root (SEEDS=1..100
                   JOBS=2; SEEDS=n replays one draw)
  model            Model-check the protocol (SEED=$(SEED) SECONDS=$(SECONDS) for the random walks; MODEL=walk runs only those)
  sim              Simulate a cluster with faults (SEEDS=1..50 SECONDS=25; SEED=n replays one run; SIM=--schedule
                   overlaps faults in every seed; SIM=--shards fails one of two shards)
  soak             Kill and freeze nodes under load and count lost jobs; needs root (ROUNDS=$(ROUNDS))
  chaos            Inject faults into real clusters; 40 minutes, needs root (SEED=$(SEED); MINUTES=n for random pairs of
                   faults; SCENARIO=name for one scenario, SCENARIO=groups:name to run it with two groups)
  disks            Run nodes on faulty disks; 15 minutes, needs root (DISKS="power-cut slow-follower" SEED=$(SEED) CUTS=10)
  seeded-bugs      Verify that the tests detect deliberate bugs, the patches in tests/mutations (BUGS=name,name;
                   SUITES=name,name runs these suites instead of each bug's test)
  fault-report     Write the results of these tests to OUT/fault-report.md, and their totals to docs/internals/fault-report.md
  fuzz             Fuzz the protocol decoders and the search for keys in bodies (needs cargo-fuzz and a nightly compiler)

Benchmarks (BENCH="..." passes further arguments; docs/internals/benchmarks.md has their durations)
  bench            Compare Trellis with beanstalkd, with and without network and disk delays, and between runtime sizes
                   (BENCH="--tables delays" prints one table; BENCH="--baseline binary" also compares with another build)
  bench-managed    Measure webhooks, the HTTP API and CPU time against baselines (ONLY=webhooks,sends ROUNDS=5)
  bench-peers      Compare Trellis with other durable queues (FULL=1 PEERS="redis etcd"
                   LOADS="put:256 cycle:64" CONNECTIONS="1 16" DEPTH=1 BYTES=8192 SECONDS=3 ROUNDS=3)
  bench-scale      Measure with many tubes, connections and jobs, and time every administrative operation on a backlog
                   (ONLY="ready storms admin-jobs admin-keyed" JOBS=10000000 GONE=5000000 MINUTES=10). These parts need root:
                   ONLY=commands (ENTRIES=http:ListNames,sqs:PurgeQueue FACTOR=10 SECONDS=2) and
                   ONLY="scattered-clear scattered-expire scattered-work" (SCATTERED=300000 WATCH=1800)
  bench-history    Measure lookups, memory and throughput with message history; needs root (BASELINE=binary)
  bench-partial    Measure writes while a node is slow or half broken; needs root (ONLY="narrow-leader mtu-follower")
  bench-sqs        Compare the SQS protocol with ElasticMQ and the HTTP API; needs Java 17 and Maven
  bench-micro      Measure the time and allocations of apply, encoding, decoding and the log (BENCH="apply put")
endef

help:
	@: $(info $(HELP))

# The cluster does not inherit the lock on the target directory, so other checkouts can build while it runs.
run:
	@$(INSTALL) $(if $(filter-out dev,$(PROFILE)),build,dev)
	@$(call server,$(or $(filter-out dev,$(PROFILE)),run)) cli=$$server; \
		if [ -L trellis ] || [ ! -e trellis ]; then ln -sfn "$$server" trellis && cli=./trellis; fi; echo "The CLI is $$cli" >&2; \
		[ $(or $(PROFILE),dev) != dev ] || echo "This server is unoptimized; use 'make run PROFILE=release' for measurements." >&2; \
		exec "$$server" local --nodes $(NODES) --data-dir $(DATA_DIR) --base-port $(BASE_PORT) 7>&-

server:
	@$(INSTALL) build
	@$(call server,release) echo "the binary is $$server" >&2

build:
	@$(INSTALL) build
	@$(BENCH_BINARIES) echo "the binaries are $$server and $$CARGO_TARGET_DIR/release/trellis-bench" >&2

install:
	@d="$(DESTDIR)$(PREFIX)/bin"; until [ -e "$$d" ]; do d=$$(dirname "$$d"); done; [ -w "$$d" ] || \
		{ echo "install: $$d is not writable; try PREFIX=\$$HOME/.local, or run 'make server' and copy its binary with sudo" >&2; exit 1; }
	@$(INSTALL) build
	@$(call server,release) install -D -m 755 "$$server" "$(DESTDIR)$(PREFIX)/bin/trellis"
	@echo "installed: $(DESTDIR)$(PREFIX)/bin/trellis" >&2

# tests/tiers.toml assigns each test to a tier. These are the groups of install.sh that each tier needs.
TOOLS_main = test
TOOLS_long = test
TOOLS_compat = clients
TOOLS_upgrade = test
TOOLS_faults = faults
TOOLS_nightly = frameworks faults

test:
	@$(INSTALL) nextest $(foreach tier,$(TIERS),$(TOOLS_$(tier)))
	@$(CARGO) xtask test $(addprefix --tier=,$(TIERS))

test-long test-compat test-upgrade test-faults test-nightly:
	@$(MAKE) --no-print-directory test TIERS=$(@:test-%=%)

# Runs one suite at a time, because several measure rates. A failed suite does not stop the others.
# .github/workflows/nightly.yml has a job for each.
nightly:
	@$(MAKE) --no-print-directory --jobs=1 --keep-going \
		test-nightly connector-check model sim chaos disks new-seeds soak memory-check tolerance-check api-check sqs-check seeded-bugs

# The other suites always use the same seeds, so that they can be repeated. These search further.
new-seeds:
	@seed=$(or $(FIRST_SEED),$$({ git rev-parse HEAD 2>/dev/null; date -u +%F; } | cksum | cut -d ' ' -f 1)); status=0; \
		echo "New seeds from $$seed; repeat: make new-seeds FIRST_SEED=$$seed"; \
		for suite in "sim SEEDS=$$seed..$$((seed + 49))" "sim SIM=--shards SEEDS=$$seed..$$((seed + 19))" \
			"model MODEL=walk SEED=$$seed" "disks SEED=$$seed" "chaos MINUTES=10 SEED=$$seed"; do \
			echo "make $$suite"; $(MAKE) --no-print-directory $$suite || status=1; done; exit $$status

quick:
	@$(INSTALL) nextest
	@$(CARGO) fmt --all --check
	@$(CARGO) xtask tidy
	@$(CARGO) nextest run --profile quick $(addprefix --package=,$(patsubst trellis-trellis,trellis,$(CRATES:%=trellis-%)))

check:
	@$(INSTALL) dev deploy dashboard php scripts
	@$(MAKE) --no-print-directory check-deploy check-dashboard check-php check-scripts
	@$(CARGO) fmt --all --check
	@$(CARGO) xtask tidy
	@sh tests/scripts/clippy.sh
	@$(MAKE) --no-print-directory check-image

check-image:
	@$(INSTALL) build python
	@. tests/scripts/target.sh; "$$BUILD_CACHE/deploy/bin/python" deploy/tests/image_context.py "$$BUILD_CACHE/image-context"
	@. tests/scripts/cache.sh; cd deploy/tests && "$$BUILD_CACHE/deploy/bin/python" -B -m unittest --quiet test_sbom

fmt:
	@$(CARGO) fmt --all

# Checks the chart, alert rules, Grafana dashboard and load balancer configuration without a cluster.
check-deploy:
	@$(INSTALL) deploy
	@. tests/scripts/cache.sh; "$$BUILD_CACHE/deploy/bin/python" deploy/tests/check.py

check-dashboard:
	@$(INSTALL) dashboard
	@sh tests/dashboard/check.sh

# `make recipe-check` tests the package in the frameworks.
check-php:
	@$(INSTALL) php
	@cd deploy/php && for words in "phpcs -q" "phpmd src text phpmd.xml"; do \
		if command -v $${words%% *} >/dev/null || [ -n "$${CI:-}" ]; then $$words || exit 1; \
		else echo "check-php: skipped $${words%% *}, which this system lacks; CI runs it" >&2; fi; done
	@cd deploy/php && phpunit --do-not-cache-result --bootstrap tests/bootstrap.php tests
	@. tests/scripts/cache.sh; sh deploy/php/archive.sh "$$BUILD_CACHE/php"

check-scripts:
	@$(INSTALL) scripts python
	@. tests/scripts/cache.sh; actionlint
	@shellcheck --external-sources --severity=warning deploy/package.sh deploy/notices.sh tests/scripts/install.sh tests/sqs/run.sh tests/sqs/tools/*.sh tests/scripts/bench_sqs.sh \
		tests/scripts/packages.sh tests/scripts/server.sh tests/scripts/target.sh tests/scripts/clippy.sh tests/scripts/filters.sh \
		tests/folders/level-*.sh tests/logs/record.sh deploy/php/archive.sh tests/clients/php/recipes/*.sh \
		tests/e2e/compat/examples/procedures/*.sh tests/e2e/compat/examples/procedures/stand-ins/*
	@. tests/scripts/cache.sh; for directory in tests/clients/python/application tests/clients/python/refusals tests/memory tests/openapi tests/site tests/sqs tests/tolerance; do \
		for words in "ruff check --no-cache" "ruff format --check --no-cache" "mypy --cache-dir=/dev/null"; do \
		(cd $$directory && "$$BUILD_CACHE/deploy/bin/python" -m $$words) || exit 1; done; done

docs:
	@$(INSTALL) docs
	@. tests/scripts/cache.sh; python3 tests/site/build.py "$(OUT)/manual"

reference:
	@$(INSTALL) dev
	@UPDATE_REFERENCE=1 $(CARGO) test --workspace --bin trellis reference::

screenshots:
	@$(INSTALL) clients
	@$(SUITE_SERVER) mkdir -p docs/images; sh tests/dashboard/run.sh screenshots.js "$$server" docs/images $(BASE_PORT)

package:
	@$(INSTALL) package
	@$(call server,release) sh deploy/package.sh "$$server" "$(OUT)"

# Runs the Compose file's cluster in network namespaces.
compose-check:
	@$(INSTALL) build deploy
	@$(SUITE_SERVER) TRELLIS_BIN="$$server" "$$BUILD_CACHE/deploy/bin/python" deploy/tests/compose_check.py $(ROUNDS)

app-check:
	@$(INSTALL) frameworks
	@$(CARGO) test --package trellis-tests --test e2e -- --nocapture --test-threads 1 compat::applications::full::

connector-check:
	@$(INSTALL) frameworks
	@. tests/scripts/cache.sh; for script in tests/clients/php/overrides/*.php; do \
		"$$BUILD_CACHE/frameworks/bin/php" $$script || exit 1; done

recipe-check: connector-check
	@$(CARGO) test --package trellis-tests --test e2e -- --nocapture --test-threads 1 compat::examples::recipes::

api-check:
	@$(INSTALL) build sqs
	@$(SUITE_SERVER) EXAMPLES=$(or $(EXAMPLES),30) SEED=$(SEED) sh tests/scripts/api.sh "$$server"

sqs-check:
	@$(INSTALL) build sqs-tools
	@$(SUITE_SERVER) SQS_MESSAGES=100000 sh tests/sqs/run.sh "$$server" && \
		SQS_PROTOCOL=query sh tests/sqs/run.sh "$$server" && sh tests/sqs/tools/run.sh "$$server"

memory-check:
	@$(INSTALL) build memory
	@$(SUITE_SERVER) python3 -B tests/memory/check.py "$$server" $(or $(strip $(CASES) $(SEEDS)),1..50) --jobs $(or $(JOBS),2) --logs "$$BUILD_CACHE/kept"

tolerance-check:
	@$(INSTALL) build tolerance
	@$(SUITE_SERVER) python3 -B tests/tolerance/check.py "$$server" $(or $(SEEDS),1..100) --jobs $(or $(JOBS),2) --logs "$$BUILD_CACHE/kept"

# Uses the current kubectl context. See deploy/tests/k8s_check.py for the requirements.
k8s-check:
	@IMAGE='$(IMAGE)' python3 deploy/tests/k8s_check.py

kustomize:
	@$(INSTALL) deploy
	@. tests/scripts/cache.sh; "$$BUILD_CACHE/deploy/bin/python" deploy/tests/check.py --write

bench:
	@$(INSTALL) build test
	@$(BENCH_BINARIES) "$$CARGO_TARGET_DIR/release/trellis-bench" side-by-side --trellis "$$CARGO_TARGET_DIR/release/trellis" $(BENCH)

bench-history:
	@$(INSTALL) build memory
	@$(BENCH_BINARIES) python3 -B tests/memory/history.py "$$CARGO_TARGET_DIR/release/trellis" "$$CARGO_TARGET_DIR/release/trellis-bench" $(BASELINE)

# SECONDS and ROUNDS are forwarded only if the user set them, because the benchmark has its own defaults.
asked = $(if $(filter command environment,$(firstword $(origin $(1)))),$($(1)))
PEERS_KNOBS = $(if $(PEERS),--peers "$(PEERS)") $(if $(LOADS),--loads "$(LOADS)") $(if $(CONNECTIONS),--connections "$(CONNECTIONS)") \
	$(if $(DEPTH),--depth $(DEPTH)) $(if $(BYTES),--body-bytes $(BYTES)) $(if $(FULL),--full) \
	$(if $(call asked,SECONDS),--seconds $(SECONDS)) $(if $(call asked,ROUNDS),--rounds $(ROUNDS))

bench-managed:
	@$(INSTALL) build managed
	@$(BENCH_BINARIES) ulimit -n "$$(ulimit -H -n)"; PATH="$$BUILD_CACHE/peers:$$PATH" \
		"$$CARGO_TARGET_DIR/release/trellis-bench" managed --trellis "$$CARGO_TARGET_DIR/release/trellis" \
		--rounds $(or $(call asked,ROUNDS),5) $(if $(ONLY),--only "$(ONLY)") $(BENCH)

bench-peers:
	@$(INSTALL) build peers
	@$(BENCH_BINARIES) PATH="$$BUILD_CACHE/peers:$$PATH" "$$CARGO_TARGET_DIR/release/trellis-bench" peers \
		--trellis "$$CARGO_TARGET_DIR/release/trellis" $(PEERS_KNOBS) $(BENCH)

bench-scale:
	@$(INSTALL) build
	@$(BENCH_BINARIES) "$$CARGO_TARGET_DIR/release/trellis-bench" scale --trellis "$$CARGO_TARGET_DIR/release/trellis" \
		$(if $(ONLY),--only "$(ONLY)") $(if $(JOBS),--jobs $(JOBS)) $(if $(GONE),--gone $(GONE)) \
		$(if $(ENTRIES),--entries "$(ENTRIES)") $(if $(FACTOR),--jobs-factor $(FACTOR)) $(if $(call asked,SECONDS),--entry-seconds $(SECONDS)) \
		$(if $(SCATTERED),--scattered $(SCATTERED)) $(if $(WATCH),--watch-seconds $(WATCH)) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(BENCH)

bench-partial:
	@$(INSTALL) faults
	@$(call driver,trellis-chaos) $(call server,$(or $(PROFILE),release)) "$$CARGO_TARGET_DIR/fast/trellis-chaos" bench $(ONLY) --binary "$$server" --keep "$$BUILD_CACHE/kept"

bench-sqs:
	@$(INSTALL) build
	@$(BENCH_BINARIES) sh tests/scripts/bench_sqs.sh $(BENCH)

bench-micro:
	@$(INSTALL) build
	@$(CARGO) bench --quiet --package trellis-bench --bench micro -- $(if $(BENCH),"$(BENCH)")

soak:
	@$(INSTALL) soak
	@$(SUITE_SERVER) export TRELLIS_BIN="$$server" TRELLIS_ROUNDS=$(ROUNDS) TRELLIS_MESSAGES=100000 TRELLIS_LATENCY_BOUNDS=1; \
		$(CARGO) test --profile fast --package trellis-tests --test e2e -- --nocapture --test-threads 1 \
			failover:: partition:: leases:: cluster::groups::exclusive:: cluster::protocol:: api::groups:: \
			api::adf::node_failure:: api::websocket::node_failure:: without_a_majority_a_request_says && \
		$(CARGO) test --profile fast --package trellis-tests --test soak -- --nocapture --test-threads 1
	@$(CARGO) test --profile fast --package trellis-node --test idle_hour
	@export TRELLIS_LATENCY_BOUNDS=1; \
		$(CARGO) test --profile fast --package trellis-node --test node a_killed_leader_is_replaced && \
		$(CARGO) test --profile fast --package trellis-beanstalk --test frontend a_client_that_never_reads && \
		$(CARGO) test --profile fast --package trellis --test cli sigterm_closes_connections

# A run must reach 500 acknowledged operations per second, which takes an optimized build.
chaos:
	@$(INSTALL) faults
	@$(call driver,trellis-chaos) $(SUITE_SERVER) "$$CARGO_TARGET_DIR/fast/trellis-chaos" run --binary "$$server" \
		--results "$$BUILD_CACHE/results/chaos.jsonl" --keep "$$BUILD_CACHE/kept" --seed $(SEED) \
		$(if $(MINUTES),--minutes $(MINUTES)) $(if $(SCENARIO),--scenario '$(SCENARIO)') $(CHAOS)

# All suites write their results to the same directory.
fault-report:
	@$(INSTALL) build
	@$(call driver,trellis-chaos) mkdir -p "$(OUT)"; "$$CARGO_TARGET_DIR/fast/trellis-chaos" report --results "$$BUILD_CACHE/results" \
		--out "$(OUT)/fault-report.md" --page docs/internals/fault-report.md

# Searches small configurations up to a time limit and larger ones randomly, then removes each protocol rule in turn.
model:
	@$(INSTALL) build
	@$(call driver,trellis-sim) sim="$$CARGO_TARGET_DIR/fast/trellis-sim"; $(if $(filter walk,$(MODEL)),,"$$sim" model exhaustive &&) \
		"$$sim" model walk --seed $(SEED) --seconds $(SECONDS) $(if $(filter walk,$(MODEL)),,&& "$$sim" model mutations --seed $(SEED))

# With SEED=n, the run's history is kept.
sim:
	@$(INSTALL) build
	@$(call driver,trellis-sim) mkdir -p "$$BUILD_CACHE/results"; "$$CARGO_TARGET_DIR/fast/trellis-sim" cluster \
		$(if $(filter command,$(origin SEED)),--seed $(SEED),--seeds $(or $(SEEDS),1..50) --results "$$BUILD_CACHE/results/sim.jsonl") \
		$(if $(filter command,$(origin SECONDS)),--seconds $(SECONDS)) --histories "$$BUILD_CACHE/kept/sim" $(SIM)

seeded-bugs:
	@$(INSTALL) faults
	@. tests/scripts/cache.sh; SEEDED_RESULTS="$$BUILD_CACHE/results/seeded-bugs.jsonl" \
		$(CARGO) xtask seeded-bugs $(if $(BUGS),--only $(BUGS)) $(addprefix --with ,$(SUITES))

# The slow-follower scenario needs an idle machine.
disks:
	@$(INSTALL) faults
	@$(call driver,trellis-chaos) $(SUITE_SERVER) "$$CARGO_TARGET_DIR/fast/trellis-chaos" disks $(DISKS) --binary "$$server" \
		--seed $(SEED) --rounds $(or $(CUTS),10) --results "$$BUILD_CACHE/results/disks.jsonl"

fuzz:
	@cd crates/wire && cargo +nightly fuzz run decoder -- -max_total_time=60
	@cd crates/wire && cargo +nightly fuzz run adf -- -max_total_time=60
	@cd crates/wire && cargo +nightly fuzz run pointers -- -max_total_time=60

# Advisories come last, because their database may be unreachable.
deny:
	@cargo deny check licenses bans sources
	@cargo deny check advisories

clean-data:
	@rm -rf $(DATA_DIR)
