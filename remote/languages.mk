# The tools, generated code and tests of Python and TypeScript, for the Makefile in the top folder.

# Python 3.11 must be installed. The tools go into the user's cache, which clones share. So the package itself is found by its path.
PYTHON ?= python3
VENV   := $(CACHE)/venv
IN_VENV = PATH='$(VENV)/bin':"$$PATH" PYTHONPATH='$(CURDIR)/remote/python/src'
RUFF    = git ls-files -z --cached --others --exclude-standard '*.py' ':!remote/python/src/countersign/v1' | xargs -0 '$(VENV)/bin/ruff'

.PHONY: python-tools
python-tools:
	@'$(VENV)/bin/python' -m pip --version >/dev/null 2>&1 || $(PYTHON) -m venv --clear '$(VENV)'
	@'$(VENV)/bin/python' -m pip install -q --disable-pip-version-check --no-compile -r remote/python/requirements-dev.txt

.PHONY: generate-python
generate-python: python-tools
	@$(IN_VENV) remote/python/generate.sh remote/python/src

.PHONY: lint-languages
lint-languages: lint-python lint-typescript ## check the format, the types and the generated code of Python and TypeScript, and run their linters

.PHONY: lint-python
lint-python: python-tools
	@$(RUFF) check -q --no-cache --config remote/python/pyproject.toml
	@$(RUFF) format -q --diff --no-cache --config remote/python/pyproject.toml
	@cd remote/python && '$(VENV)/bin/mypy' --no-error-summary --cache-dir '$(CURDIR)/.cache/mypy' src tests ../examples/python
	@folder=$$(mktemp -d); trap 'rm -rf "$$folder"' EXIT; $(IN_VENV) remote/python/generate.sh $$folder && \
		diff -rq -x __pycache__ $$folder/countersign/v1 remote/python/src/countersign/v1 || { echo "run make generate"; exit 1; }

.PHONY: test-python
test-python: python-tools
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
generate-typescript: typescript-modules
	@cd $(TYPESCRIPT) && npm run --silent generate

.PHONY: lint-typescript
lint-typescript: typescript-build
	@cd $(TYPESCRIPT) && npm run --silent generate -- --output build/fresh && \
		{ diff -r build/fresh/src/gen src/gen >/dev/null || { echo "run make generate"; exit 1; }; }
	@$(TYPESCRIPT)/node_modules/.bin/eslint --config $(TYPESCRIPT)/eslint.config.mjs --max-warnings 0 --no-warn-ignored $(SCRIPTS)

.PHONY: test-typescript
test-typescript: typescript-build
	@GOBIN='$(CURDIR)/.cache/server' $(GO) -C remote install ./cmd/countersign-server
	@COUNTERSIGN_TEST_SERVER='$(CURDIR)/.cache/server/countersign-server' $(SERVERS) -tmpfs -- npm --prefix $(TYPESCRIPT) test --silent

# nginx must be installed too, and for the full form HAProxy.
# Each of the many workers would compile Python's modules again if it could not keep them.
NGINX   ?= /usr/sbin/nginx
HAPROXY ?= /usr/sbin/haproxy

# The short form has each kind of fault once, on SQLite. The full form adds the other version of HTTP, Postgres and HAProxy.
.PHONY: test-faults
test-faults: python-tools typescript-build
	@$(if $(THOROUGH),$(SERVERS) -tmpfs --) env -u PYTHONDONTWRITEBYTECODE PYTHONPYCACHEPREFIX='$(CURDIR)/.cache/pycache' PYTHONPATH='$(CURDIR)/remote/python/src' \
		$(GO) -C remote test -count 1 -timeout 60m -run '$(value RUN)' ./internal/faults -python '$(VENV)/bin/python' -nginx '$(NGINX)' \
		-haproxy '$(HAPROXY)' -form $(if $(THOROUGH),full,short)
