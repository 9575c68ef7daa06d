name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  stages:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: echo "names=$(.ci/run --list | jq -Rcn '[inputs]')" >> "$GITHUB_OUTPUT"

  test:
    needs: stages
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.stages.outputs.names) }}
    name: ${{ matrix.stage }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # As root on Debian, .ci/run installs what it needs. Tests kill processes, whose children an init must reap.
    container:
      image: golang:1.26-bookworm
      options: --init --shm-size=2g
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests build earlier releases
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@v2 # for MongoDB, RabbitMQ, Node.js and the linter
        with:
          init-shell: none
      # A saved cache never changes, so each commit has its own key, and starts from its stage's latest cache.
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/go-build
            ~/.cache/countersign/bin
            ~/.cache/countersign/lint/cache
            /go/pkg/mod
          key: build-${{ matrix.stage }}-${{ hashFiles('Makefile') }}-${{ github.sha }}
          restore-keys: build-${{ matrix.stage }}-${{ hashFiles('Makefile') }}-
      - run: .ci/run ${{ matrix.stage }}
      # Go keeps unused builds for five days, which can fill the runner's disk. An entry's time is at most an hour
      # before its last use, and this job takes at most 90 minutes.
      - name: Drop the builds that this run has not used
        run: find "$(go env GOCACHE)" -mindepth 2 -maxdepth 2 -mmin +150 -exec rm -r {} +

  # These runners have no servers, so the tests that need one are skipped. make test-windows has the same packages.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
      - run: go run ./examples/quickstart
      - run: go test -short -count 1 -timeout 30m ./store/sqlite/... ./once ./internal/testing/suites/databases ./app ./cmd/countersign ./ops/command

  # govulncheck reads its database from the internet, so it is not a part of .ci/run.
  vulnerabilities:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
      - run: go install golang.org/x/vuln/cmd/govulncheck@v1.11.0
      - name: Check the modules that users import
        run: |
          status=0
          for module in . brokers/*/ integrations/*/ observe/otel remote remote/cmd/countersign-server; do
            govulncheck -C "$module" ./... || status=1
          done
          exit "$status"
