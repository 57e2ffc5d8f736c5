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
# Only the command line sets this, because other tools use the name in the environment.
PROFILE =

# $(call server,PROFILE) builds the server, and starts a command in which $$server is its path.
server = . tests/scripts/target.sh; server=$$(sh tests/scripts/server.sh $(1)) || exit;

.PHONY: help run server install package docs quick test check fmt reference bench

define HELP
run        Build and start a local cluster, and link the CLI to ./trellis; Ctrl-C stops it
           (NODES=$(NODES) BASE_PORT=$(BASE_PORT) DATA_DIR=$(DATA_DIR); PROFILE=release for measurements)
server     Build optimized trellis, and print its path
install    Build trellis and copy it to PREFIX/bin (PREFIX=$(PREFIX) DESTDIR=)
package    Build the archive, Debian package, Composer package, chart and image (OUT=$(OUT) IMAGE_REPOSITORY=trellis MANUAL_URL=)
fmt        Format the Rust code
reference  Regenerate docs/reference from the code

quick, test, check, docs and bench run the suite of that name.
The command tests/run, without arguments, lists all suites and their options.
endef

help:
	@: $(info $(HELP))

quick test check docs bench:
	@sh tests/run $@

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

install:
	@d="$(DESTDIR)$(PREFIX)/bin"; until [ -e "$$d" ]; do d=$$(dirname "$$d"); done; [ -w "$$d" ] || \
		{ echo "install: $$d is not writable; try PREFIX=\$$HOME/.local, or run 'make server' and copy its binary with sudo" >&2; exit 1; }
	@$(INSTALL) build
	@$(call server,release) install -D -m 755 "$$server" "$(DESTDIR)$(PREFIX)/bin/trellis"
	@echo "installed: $(DESTDIR)$(PREFIX)/bin/trellis" >&2

package:
	@$(INSTALL) package
	@$(call server,release) sh deploy/package.sh "$$server" "$(OUT)"

fmt:
	@$(CARGO) fmt --all

reference:
	@$(INSTALL) nextest
	@UPDATE_REFERENCE=1 $(CARGO) nextest run --workspace --exclude trellis-bench -E 'test(/^reference::/) | test(the_metrics_reference)'
