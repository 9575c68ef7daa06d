# Commands for contributors. `make` lists them.

GO        ?= go
# The two newest releases of Go, which the library supports.
OLDER_GO  := go1.26.8
NEWER_GO  := go1.27.5
GOLANGCI  := v2.12.2
# The number of inputs for each fuzz target. Don't use a duration: Go before 1.27
# sometimes reports its end as a failure (go.dev/issue/75804).
FUZZTIME  ?= 1000000x
# Regular expressions for the folders to test, the folders to leave out, and the tests to run.
MATCH     :=
OMIT      :=
RUN       :=
# A file for the events of go test -json.
EVENTS    ?=
# Finds or starts the servers, and runs the command after -- with them.
SERVERS   := $(GO) run ./internal/testservers
# Runs the tests of the modules that follow it.
RUNTESTS   = $(GO) run ./internal/testing/runtests -target $(@:-here=) -events '$(EVENTS)' \
	-match '$(value MATCH)' -omit '$(or $(value OMIT),^$$)' -run '$(value RUN)'
# Measures the figures of docs/reference/performance.md, and writes them into the page.
FIGURES   := $(GO) run ./internal/testing/tools/figures
# The parts or groups of that page to measure. Without any, all run.
PARTS     :=
# How long the soak runs (1h), or each side of the benchmark of a message's whole life (25s).
LENGTH    :=
export COUNTERSIGN_BENCH_LENGTH := $(LENGTH)
# The folders of this module and of the modules inside it.
MODULES   := $(sort $(dir $(shell find . -name go.mod -not -path './.*' -not -path '*/node_modules/*')))
# Some packages of npm have Go files.
GOFILES    = $$(find . -name node_modules -prune -o -name '*.go' -not -path './.*' -print)
# All clones share the tools in the user's cache.
BIN       := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/countersign/bin

# All targets, and the builds that tests start, use these flags, so they share the build cache.
# With -trimpath, so do copies of the source. Nothing here needs debug information, and make lint
# runs the checks of go vet.
BUILDFLAGS := -trimpath -gcflags=all=-dwarf=false -vet=off
export GOFLAGS := $(filter-out $(BUILDFLAGS),$(shell $(GO) env GOFLAGS)) $(BUILDFLAGS)

# Fewer garbage collections save the compiler and the tests time. Benchmarks keep the default.
TESTING := compile test test-all test-rest test-newer-go cross-compile test-slow test-modes test-modules test-releases race quick thorough test-full test-clusters-full fuzz test-browser test-languages test-python test-typescript \
	$(foreach subject,clusters postgres brokers mysql faults,test-$(subject) test-$(subject)-short)
$(TESTING): export GOGC ?= 1000
$(TESTING): export GOMEMLIMIT ?= 2GiB
# The linter needs more memory than that limit.
lint linter: export GOGC ?= 300

.DEFAULT_GOAL := help

.PHONY: help
help: ## print the commands
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:[^#]*## /\t/' | expand -t 21

# Whoever names folders or tests gets them, whatever their stage.
.PHONY: test
test: test-tools ## run the unit tests with servers, and the whole suite on each backend
	@$(SERVERS) -tmpfs -allow-missing -- $(RUNTESTS) -race off -stage $(if $(value MATCH)$(value RUN),all,core) $(MODULES)

.PHONY: test-slow test-modes test-modules test-releases
test-slow: ## run long tests, such as crashes and simulations, and those of the command and the examples
test-modes: ## run the suite in further modes of the backends, such as through PgBouncer
test-modules: ## run the tests of the nested modules
test-releases: ## run the tests of old releases and of installation
test-slow test-modes test-modules test-releases: test-tools
	@$(SERVERS) -tmpfs -- $(RUNTESTS) -race off -stage $(@:test-%=%) $(MODULES)

.PHONY: race
race: test-tools ## run the tests of concurrent code under the race detector
	@$(SERVERS) -tmpfs -- $(RUNTESTS) -race only $(MODULES)

.PHONY: test-all
test-all: test-tools ## run the six stages above; a test that has the race detector runs only with it
	@$(SERVERS) -tmpfs -- $(RUNTESTS) $(MODULES)

.PHONY: test-rest
test-rest: test-tools ## run what make test-all adds to make test
	@$(SERVERS) -tmpfs -- $(RUNTESTS) -after-core $(MODULES)

# These tests depend on the toolchain: on private fields of the standard library, on the frames of a stack, or on package json.
.PHONY: test-newer-go
test-newer-go: ## run the tests that depend on the toolchain with the newer release of Go
	@$(SERVERS) -tmpfs -- env GOTOOLCHAIN=$(NEWER_GO) $(MAKE) --no-print-directory test-toolchain-here

# With -trimpath, module remote would compile the library again, because its version is then a part of its paths.
.PHONY: test-toolchain-here
test-toolchain-here: export GOFLAGS += -trimpath=false
test-toolchain-here:
	@$(GO) version
	@$(GO) test -count 1 ./store/postgres/internal/unexported ./internal/errorgroup ./internal/jobstep ./internal/jsonvalue ./internal/port ./internal/timer
	@$(GO) test -count 1 -run 'Panic|Recovers|Inside' ./flow
	@$(GO) -C remote test -count 1 -run '^Test(PrivateFields|ServerThatStops|Shutdown)' ./internal/server

# Nobody runs the result, so it is not optimised.
.PHONY: cross-compile
cross-compile: ## compile the library and its command for macOS and Windows
	@for target in darwin/arm64 windows/amd64; do \
		echo "compiling for $$target"; \
		GOOS=$${target%/*} GOARCH=$${target#*/} $(GO) build -gcflags='all=-N -l -dwarf=false' $$($(GO) list ./... | grep -vE '/(internal|examples)/') || exit 1; \
	done

DRIVERS := github.com/jackc/pgx/v5 go.mongodb.org/mongo-driver/v2 modernc.org/sqlite

.PHONY: test-newest-drivers
test-newest-drivers: ## run the tests of the backends with the newest drivers for Postgres, MongoDB and SQLite
	@folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; cp go.mod go.sum $$folder && \
	$(GO) get -modfile $$folder/go.mod $(DRIVERS:=@latest) && $(GO) mod tidy -modfile $$folder/go.mod && \
	$(GO) list -modfile $$folder/go.mod -m $(DRIVERS) && \
	$(SERVERS) -tmpfs -- $(GO) test -modfile $$folder/go.mod -count 1 -timeout 0 -run '$(value RUN)' ./store/postgres/... ./store/mongo ./store/sqlite/... ./once

# This part of test-releases needs no server and has no time limits, so .ci/run gives it the processor time that other stages leave.
.PHONY: test-install
test-install: export GOGC ?= 1000
test-install:
	@$(GO) test -count 1 -timeout 60m ./internal/testing/release/install

# With these two, .ci/run compiles while it downloads.
.PHONY: compile install-servers
compile:
	@$(GO) list -export ./... >/dev/null
install-servers:
	@$(SERVERS) -tmpfs -- true

# With empty caches, go run would compile in silence. It reports any error that this step hides.
.PHONY: test-tools
test-tools:
	@$(GO) list -export -v ./internal/testservers ./internal/testing/runtests 2>&1 >/dev/null | { \
		printed=0; \
		while read -r line; do \
			now=$$(date +%s); \
			if [ $$((now - printed)) -ge 5 ]; then echo "compiling the test tools: $$line"; printed=$$now; fi; \
		done; }

# test-mongo, test-others and the targets that end in -here use the servers that the environment
# variables name.
.PHONY: test-mongo
test-mongo:
	@$(RUNTESTS) -match '^store/mongo$$' ./

.PHONY: test-others
test-others:
	@$(RUNTESTS) -omit '^store/mongo$$' $(MODULES)

.PHONY: test-clusters test-clusters-short
test-clusters: ## run the tests of failover on a Postgres standby, three MongoDB nodes and two routers
test-clusters-short: ## do so without the tests of the sharded layout's costs and conversion
test-clusters: export SHARDS := ./internal/testing/suites/shards
test-clusters test-clusters-short:
	@$(SERVERS) -tmpfs -clusters -- $(MAKE) --no-print-directory test-clusters-here

.PHONY: test-clusters-here
test-clusters-here:
	@$(GO) test -count 1 -parallel 4 -timeout 20m -run '^TestCluster' ./internal/testing/harness/clusters $(SHARDS) ./store/postgres ./store/mongo
	@$(GO) test -count 1 -timeout 20m -run '^TestCluster' ./internal/testing/suites/chaos
	@$(GO) -C internal/testing/suites/endtoend test -count 1 -timeout 20m .

# The oldest and the newest version that the library supports. make test takes the one that it finds.
POSTGRES_VERSIONS ?= 14 18

.PHONY: test-postgres
test-postgres: ## run all tests of store/postgres, also those of failover, on Postgres 14 and 18
	@status=0; for version in $(POSTGRES_VERSIONS); do \
		echo "Postgres $$version"; \
		$(SERVERS) -tmpfs -postgres $$version -- $(GO) test -count 1 -timeout 60m -skip '^TestCluster' ./store/postgres || status=1; \
		$(SERVERS) -tmpfs -postgres $$version -clusters -- $(GO) test -count 1 -parallel 4 -timeout 20m -run '^TestCluster' ./store/postgres || status=1; \
	done; exit $$status

POSTGRES_SHORT := ^Test(Statements.*|Plans.*|VacuumSettings.*|StepsTakeTheirLocksFirst|BlockedMigration.*|SchemaVersions|StoresOfAPool.*|HandlerThatEnds.*|OnceOnSQL|ConformanceThroughTx|PermanentErrors.*)$$

.PHONY: test-postgres-short
test-postgres-short: ## do so only for the tests of statements, plans and connections
	@status=0; for version in $(POSTGRES_VERSIONS); do \
		echo "Postgres $$version"; \
		$(SERVERS) -tmpfs -postgres $$version -- $(GO) test -count 1 -run '$(POSTGRES_SHORT)' ./store/postgres || status=1; \
	done; exit $$status

.PHONY: test-brokers test-brokers-short
test-brokers: ## run the tests of the modules for Kafka (4 and 3), RabbitMQ and SQS with their servers
test-brokers-short: ## do so without Kafka 3
test-brokers test-brokers-short:
	@$(SERVERS) -tmpfs -brokers $(if $(findstring short,$@),-kafka3=false) -- $(MAKE) --no-print-directory test-brokers-here

.PHONY: test-brokers-here
test-brokers-here:
	@$(RUNTESTS) brokers/kafka brokers/rabbitmq brokers/sqs
	@$(GO) test -count 1 -run '^TestBroker' ./internal/testservers

.PHONY: test-mysql test-mysql-short
test-mysql: ## run all tests of examples/mysql with a MySQL server
test-mysql-short: ## run their short form, which kills the server and the client less often
test-mysql test-mysql-short:
	@$(SERVERS) -tmpfs -mysql -- $(GO) -C examples/mysql test -count 1 -timeout 60m $(if $(findstring short,$@),-short) ./...

# The browser must be installed. Nothing downloads one.
CHROMIUM ?= chromium
BROWSERTEST = COUNTERSIGN_TEST_BROWSER='$(CHROMIUM)' $(GO) -C internal/testing/suites/browser test -count 1

.PHONY: test-browser
test-browser: ## run the operator's drill in headless Chromium, which CHROMIUM can name
	@$(BROWSERTEST)

.PHONY: test-languages
test-languages: test-python test-typescript ## check and test the packages and examples in other languages

# Python 3.11 must be installed. The tools go into the user's cache, which clones share. So the package itself is found by its path.
PYTHON ?= python3
VENV   := $(dir $(BIN))venv
IN_VENV = PATH='$(VENV)/bin':"$$PATH" PYTHONPATH='$(CURDIR)/remote/python/src'
RUFF    = git ls-files -z --cached --others --exclude-standard '*.py' ':!remote/python/src/countersign/v1' | xargs -0 '$(VENV)/bin/ruff'

.PHONY: python-tools
python-tools:
	@'$(VENV)/bin/python' -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv --clear '$(VENV)'
	@'$(VENV)/bin/python' -m pip install -q --disable-pip-version-check --no-compile -r remote/python/requirements-dev.txt

.PHONY: generate-python
generate-python: python-tools ## write the Python code for the .proto file of remote
	@$(IN_VENV) remote/python/generate.sh remote/python/src

.PHONY: test-python
test-python: python-tools ## lint all Python files, and check, test and install the Python package
	@$(RUFF) check -q --no-cache --config remote/python/pyproject.toml
	@$(RUFF) format -q --diff --no-cache --config remote/python/pyproject.toml
	@cd remote/python && '$(VENV)/bin/mypy' --no-error-summary --cache-dir '$(CURDIR)/.cache/mypy' src tests ../examples/python
	@folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; $(IN_VENV) remote/python/generate.sh $$folder && \
		diff -rq -x __pycache__ $$folder/countersign/v1 remote/python/src/countersign/v1 || { echo "run make generate-python"; exit 1; }
	@GOBIN='$(CURDIR)/.cache/server' $(GO) -C remote install ./cmd/countersign-server
	@$(SERVERS) -tmpfs -- env $(IN_VENV) COUNTERSIGN_TEST_SERVER='$(CURDIR)/.cache/server/countersign-server' \
		pytest -q -p no:cacheprovider remote/python
	@$(IN_VENV) COUNTERSIGN_TEST_PYTHON='$(VENV)/bin/python' $(GO) -C remote test -count 1 -run '^TestLanguages' ./examples

# Node.js 20 and npm must be installed.
TYPESCRIPT := remote/typescript
# All JavaScript and TypeScript but the console's script, which runs in a browser.
SCRIPTS     = $(wildcard $(filter-out ops/console/%,$(shell git ls-files --cached --others --exclude-standard | grep -E '\.[cm]?[jt]s$$')))

.PHONY: typescript-modules typescript-build
typescript-modules: $(TYPESCRIPT)/node_modules/.package-lock.json
$(TYPESCRIPT)/node_modules/.package-lock.json: $(TYPESCRIPT)/package-lock.json
	@cd $(TYPESCRIPT) && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
typescript-build: $(TYPESCRIPT)/dist/index.js
$(TYPESCRIPT)/dist/index.js: $(TYPESCRIPT)/node_modules/.package-lock.json $(TYPESCRIPT)/tsconfig.json $(shell find $(TYPESCRIPT)/src)
	@cd $(TYPESCRIPT) && npm run --silent build

.PHONY: generate-typescript
generate-typescript: typescript-modules ## write the TypeScript code for the .proto file of remote
	@cd $(TYPESCRIPT) && npm run --silent generate

.PHONY: test-typescript
test-typescript: typescript-build ## lint all JavaScript and TypeScript, and test and install the TypeScript package
	@cd $(TYPESCRIPT) && npm run --silent generate -- --output build/fresh && \
		{ diff -r build/fresh/src/gen src/gen >/dev/null || { echo "run make generate-typescript"; exit 1; }; }
	@$(TYPESCRIPT)/node_modules/.bin/eslint --config $(TYPESCRIPT)/eslint.config.mjs --max-warnings 0 --no-warn-ignored $(SCRIPTS)
	@GOBIN='$(CURDIR)/.cache/server' $(GO) -C remote install ./cmd/countersign-server
	@COUNTERSIGN_TEST_SERVER='$(CURDIR)/.cache/server/countersign-server' $(SERVERS) -tmpfs -- npm --prefix $(TYPESCRIPT) test --silent

# nginx must be installed too. Each of the many workers would compile Python's modules again if it could not keep them.
NGINX ?= /usr/sbin/nginx
FAULTS = env -u PYTHONDONTWRITEBYTECODE PYTHONPYCACHEPREFIX='$(CURDIR)/.cache/pycache' PYTHONPATH='$(CURDIR)/remote/python/src' \
	$(GO) -C remote test -count 1 -timeout 60m -run '$(value RUN)' ./internal/faults -python '$(VENV)/bin/python' -nginx '$(NGINX)'

.PHONY: test-faults test-faults-short
test-faults: python-tools typescript-build ## drive the workers of all languages through each fault, on both versions of HTTP and on Postgres
	@$(SERVERS) -tmpfs -- $(FAULTS) -form full
test-faults-short: python-tools typescript-build ## do so through each kind of fault, on SQLite
	@$(FAULTS) -form short

.PHONY: console-picture
console-picture: ## take the README's picture of the console again
	@$(BROWSERTEST) -run '^TestPictureOfTheReadme$$' -picture '$(CURDIR)/docs/console.png'

# Tests that take longer than all others together. make quick skips them.
SLOW := ^Test(MutantsAreKilled|Crash.*|Killed.*|Paused.*|GoodStore.*|Conformance.+|Many.*|ExamplesOfTheRelease)$$|^TestTheTable

.PHONY: quick
quick: ## run the fast tests that need no server
	@env -u COUNTERSIGN_TEST_POSTGRES_DSN -u COUNTERSIGN_TEST_MONGO_URI $(GO) test -skip '$(SLOW)' $$($(GO) list ./... | grep -vE '/(store/(mongo|postgres)|internal/(testing/(release/(conversion|install|traffic)|suites/differential|runtests)|testservers))$$')

.PHONY: race-here
race-here:
	@$(RUNTESTS) -race only $(MODULES)

THOROUGH_STAGES := test-full test-postgres test-newest-drivers test-on-newer-go test-mysql test-brokers test-faults race-long \
	test-clusters-full chaos fuzz-short

# It takes many hours, so it goes on after a stage has failed.
.PHONY: thorough
thorough: ## run all tests at full size, with all servers and versions, which takes many hours
	@failed=; for stage in $(THOROUGH_STAGES); do \
		echo "== make $$stage"; \
		$(MAKE) --no-print-directory $$stage || failed="$$failed $$stage"; \
	done; \
	test -z "$$failed" || { echo "these stages failed:$$failed"; exit 1; }

.PHONY: test-full test-full-here
test-full: test-tools ## run the tests of make test-all at full size and in all modes, without the race detector
	@$(SERVERS) -tmpfs -- $(MAKE) --no-print-directory test-full-here
test-full-here:
	@COUNTERSIGN_TEST_THOROUGH=1 $(REPEATABLE) $(RUNTESTS) -race off -timeout 0 $(MODULES)

.PHONY: test-on-newer-go
test-on-newer-go: ## run make test with the newer release of Go
	@GOTOOLCHAIN=$(NEWER_GO) $(MAKE) --no-print-directory test

.PHONY: test-clusters-full
test-clusters-full: ## run the whole suite on three MongoDB nodes and on two shards, and count the work of 1, 2 and 4 shards
	@COUNTERSIGN_TEST_THOROUGH=1 $(SERVERS) -tmpfs -clusters -- $(GO) test -count 1 -p 1 -parallel 4 -timeout 0 -run '^TestCluster' ./store/mongo ./internal/testing/suites/shards

.PHONY: race-long
race-long: MATCH := ^(cmd/countersign|countersigntest|ops|ops/console|relay|store/engine|store/memory|internal/testing/suites/wrongclock)$$
race-long: ## run long tests of these folders under the race detector, for which make test-all lacks the time
	@$(SERVERS) -tmpfs -- $(RUNTESTS) -race rest -timeout 0 ./

.PHONY: chaos
chaos: ## run MESSAGES messages (100000) through the faults of three MongoDB nodes and of shards, and print how long failovers take
	@COUNTERSIGN_TEST_THOROUGH=1 $(SERVERS) -tmpfs -clusters -- $(GO) test ./internal/testing/suites/chaos -count 1 -v -timeout 0 -messages $(or $(MESSAGES),100000)

# With an edited runtime, each seed repeats exactly. The edits fit only this release of Go.
REPEATABLE := GOTOOLCHAIN=$(OLDER_GO) COUNTERSIGN_TEST_REPEATABLE=1
SIMULATE = $(REPEATABLE) GOGC=800 $(GO) test ./internal/testing/suites/$(1) -run '^TestSimulation$$' -count 1 -v -timeout 0 $(if $(SEED),-seed $(SEED),-seeds $(or $(SEEDS),100000))

.PHONY: simulate
simulate: ## simulate SEEDS histories with faults (100000), or print the steps of one SEED
	@$(call SIMULATE,simulation)

.PHONY: simulate-flows
simulate-flows: ## do so for flows, with deployments, cancellations and operators
	@$(call SIMULATE,simulation/flows)

.PHONY: prepare-release
prepare-release: ## write the test databases of HEAD as a release, see MAINTAINING.md
	@$(SERVERS) -- $(SERVERS) -clusters -- $(GO) test ./internal/upgrade -run '^TestPrepareRelease$$' -count 1 -release "$$(git rev-parse --short=8 HEAD)"

.PHONY: pin
pin: ## make the nested modules require the pseudo-version of HEAD
	@version=v0.0.0-$$(TZ=UTC git log -1 --abbrev=12 --date=format-local:%Y%m%d%H%M%S --format=%cd-%h); \
	for module in $(filter-out ./,$(MODULES)); do \
		for required in $$(grep -oE 'github.com/countersign/countersign[^ ]* v' $${module}go.mod | cut -d' ' -f1); do \
			$(GO) -C $$module mod edit -require=$$required@$$version || exit 1; \
		done; \
	done; \
	echo "the nested modules require $$version"
	@sleep 1 # Go orders the versions of one second by their hashes, so the next commit must be later.

.PHONY: servers
servers: ## start the servers and print their variables, so that you can run go test yourself
	@$(SERVERS)

.PHONY: fuzz
fuzz: ## run each fuzz target with FUZZTIME inputs (1000000x)
	@git grep -l '^func Fuzz' -- '*_test.go' | sed 's,/[^/]*$$,,' | sort -u | while read -r dir; do \
		for target in $$(grep -hoE '^func Fuzz[A-Za-z0-9_]*' "$$dir"/*_test.go | sed 's/func //'); do \
			echo "$$target in $$dir"; \
			(cd "$$dir" && $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 10x .) || exit 1; \
		done; \
	done

.PHONY: fuzz-short
fuzz-short: ## do so with 20000 inputs
	@$(MAKE) --no-print-directory fuzz FUZZTIME=20000x

.PHONY: bench
bench: ## measure all figures, or some PARTS, and write them into performance.md, bench/README.md and the README's chart
	@$(FIGURES) $(PARTS)

.PHONY: bench-readme
bench-readme: ## do so only for a message's whole life, which that chart shows
	@$(FIGURES) life

.PHONY: bench-build
bench-build: ## only compile the benchmarks, which needs no quiet machine
	@$(FIGURES) -build $(PARTS)

.PHONY: bench-smoke
bench-smoke: ## check with tiny sizes that the benchmarks work, and leave the page as it is
	@$(FIGURES) -smoke $(PARTS)

.PHONY: soak
soak: ## run a service on Postgres and SQLite for LENGTH (1h), and fail if something grows without end
	@$(GO) -C bench build -o '$(CURDIR)/.cache/soak/soak' ./soak
	@$(SERVERS) -- .cache/soak/soak -for $(or $(LENGTH),1h) -out .cache/soak

.PHONY: soak-figures
soak-figures: ## write the figures and the curves of the last soak into bench/README.md
	@$(FIGURES) -soak .cache/soak

.PHONY: quickstart
quickstart: ## run examples/quickstart
	@$(GO) run ./examples/quickstart

.PHONY: fmt
fmt: ## format the code
	gofmt -w $(GOFILES)

.PHONY: generate
generate: ## write the Go code for the .proto file of remote
	@$(GO) -C internal/testing/compat run ./protogen

.PHONY: generate-docs
generate-docs: export COUNTERSIGN_WRITE_DOCS := 1
generate-docs: ## write the tables of commands, flags, errors and metrics in docs/reference
	$(GO) test -count=1 -run ReferenceIsGenerated ./cmd/countersign ./internal/testing/repo
	$(GO) -C observe/checks test -count=1 -run ReferenceIsGenerated .

.PHONY: tidy
tidy: ## tidy go.mod and go.sum
	@for module in $(MODULES); do (cd $$module && $(GO) mod tidy) || exit 1; done

.PHONY: lint
lint: linter compat-go ## check format, go.mod, generated code and compatibility, and run golangci-lint, which has the checks of go vet
	@test -z "$$(gofmt -l $(GOFILES))" || { gofmt -l $(GOFILES); echo "run make fmt"; exit 1; }
	@$(GO) -C internal/testing/compat run ./protogen -check
	@mkdir -p '$(LINTING)' && $(if $(FLOCK),$(FLOCK) '$(LINTING)/lock') $(MAKE) --no-print-directory lint-modules

# The linter analyses all that a package imports, which takes minutes, so clones share its cache. Its findings
# there name files, from which it reads the nolint comments. So clones take turns to copy their source to one place.
FLOCK   := $(shell command -v flock)
LINTING := $(if $(FLOCK),$(dir $(BIN))lint,$(CURDIR)/.cache/lint)

# The linter has a cache for each go.mod that it starts beside. So it always starts in the top folder,
# and reaches each module through a workspace that has only that module.
.PHONY: lint-modules
lint-modules: export GOLANGCI_LINT_CACHE := $(LINTING)/cache
lint-modules:
	@rm -rf '$(LINTING)/source' && mkdir -p '$(LINTING)/source'
	@tar -cf - --exclude .git --exclude .cache --exclude node_modules . | tar -xf - -C '$(LINTING)/source'
	@cd '$(LINTING)/source' || exit 1; folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; failed=; \
	for module in $(MODULES); do \
		echo "lint $$module"; \
		rm -f $$folder/go.work && GOWORK=$$folder/go.work $(GO) work init "$$PWD/$$module" && \
		GOWORK=$$folder/go.work $(BIN)/golangci-lint-$(GOLANGCI) run $$module... && \
		$(GO) -C $$module mod tidy -diff || failed="$$failed $$module"; \
	done; \
	test -z "$$failed" || { echo "lint failed in$$failed"; exit 1; }

# make lint needs only Go. The other two comparisons are also among the tests of their languages.
.PHONY: compat compat-go compat-python compat-typescript
compat: compat-go compat-python compat-typescript ## compare the API in all three languages and the command with the releases, and check that the wire format has only grown
compat-go:
	@$(GO) -C internal/testing/compat run .
compat-python: python-tools
	@$(IN_VENV) pytest -q -p no:cacheprovider remote/python/tests/test_release.py::test_the_released_api_is_still_there
compat-typescript: typescript-build
	@cd $(TYPESCRIPT) && node_modules/.bin/tsc -p test && node --test --test-reporter=spec --test-name-pattern=API build/release.test.mjs

.PHONY: linter
linter: $(BIN)/golangci-lint-$(GOLANGCI)

# Building the linter takes minutes, so conda-forge's build comes first. It can only read the version of Go that has built it.
$(BIN)/golangci-lint-$(GOLANGCI):
	@mkdir -p $(BIN); folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; \
	language=$$($(GO) env GOVERSION | cut -d. -f1,2); \
	if micromamba create -y -q -p $$folder/linter -c conda-forge golangci-lint=$(GOLANGCI:v%=%) >/dev/null 2>&1 && \
		$$folder/linter/bin/golangci-lint version | grep -qF "built with $$language."; then \
		cp $$folder/linter/bin/golangci-lint $(BIN); \
	else \
		echo "building golangci-lint $(GOLANGCI)"; \
		GOBIN=$(BIN) $(GO) install -ldflags='-s -w' github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(GOLANGCI); \
	fi && mv $(BIN)/golangci-lint $@
