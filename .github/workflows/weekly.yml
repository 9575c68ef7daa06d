# The library relies on the errors of Postgres's drivers, and on the events of MongoDB's driver. A new release
# can break that without any commit here, so these tests run on a schedule.
name: Weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        target: [test-newest-drivers, test-newer-go]
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container: # as in ci.yml
      image: golang:1.26-bookworm
      options: --init --shm-size=2g
    env:
      GOTOOLCHAIN: auto # the newest drivers can need a newer Go than the image has
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory '*'
      - uses: mamba-org/setup-micromamba@v2 # for MongoDB
        with:
          init-shell: none
      - name: make ${{ matrix.target }}
        shell: bash
        run: |
          source .ci/install
          make ${{ matrix.target }}
