name: Soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  GOTOOLCHAIN: auto # the image says local, and would ignore a newer toolchain in go.mod

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 80
    container:
      image: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # A saved cache never changes. A key for each week keeps it fresh, without a new copy for each commit.
      - name: Find Go's caches
        id: go
        run: |
          echo "build=$(go env GOCACHE)" >>"$GITHUB_OUTPUT"
          echo "modules=$(go env GOMODCACHE)" >>"$GITHUB_OUTPUT"
          echo "version=$(go env GOVERSION)" >>"$GITHUB_OUTPUT"
          echo "week=$(date +%G-%V)" >>"$GITHUB_OUTPUT"
        env:
          GOTOOLCHAIN: local # download nothing before the cache is restored
      - uses: actions/cache@v5
        with:
          path: |
            ${{ steps.go.outputs.build }}
            ${{ steps.go.outputs.modules }}/cache/download
          key: soak-${{ steps.go.outputs.version }}-${{ hashFiles('**/go.mod', '.ci/env', 'Makefile') }}-${{ steps.go.outputs.week }}
          restore-keys: soak-${{ steps.go.outputs.version }}-
      - run: make soak TIME=1h

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 80
    container:
      image: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make fuzz FUZZTIME=30s
      - name: Print the inputs that have failed
        if: failure()
        run: git ls-files -z --others '*/testdata/fuzz/*' | xargs -0 -r tail -v -n +1
