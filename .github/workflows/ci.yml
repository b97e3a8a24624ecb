name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  GOTOOLCHAIN: auto # the image says local, and would ignore a newer toolchain in go.mod

jobs:
  checks:
    name: ${{ matrix.stage }}
    strategy:
      fail-fast: false
      matrix:
        stage: [quick, jepsen, lint, api, race, system, norace, sim, browser, packages, versus]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: golang:1.26-bookworm # .ci/run expects Debian 12
      # The tests create namespaces, mount new loop devices, and leave orphans for init to reap.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests build released commits
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Ubuntu restricts both, and tests of checkpoints and containers would be skipped. The container is
      # privileged, so it can change these settings of the runner's kernel.
      - name: Let ordinary users trace their processes and make user namespaces
        run: |
          for setting in /proc/sys/kernel/yama/ptrace_scope /proc/sys/kernel/apparmor_restrict_unprivileged_userns; do
            if [ -e "$setting" ]; then echo 0 >"$setting"; fi
          done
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
          key: ${{ matrix.stage }}-${{ steps.go.outputs.version }}-${{ hashFiles('**/go.mod', '.ci/env', 'Makefile') }}-${{ steps.go.outputs.week }}
          restore-keys: ${{ matrix.stage }}-${{ steps.go.outputs.version }}-
      - name: Install ruff and actionlint, which Debian 12 lacks
        if: matrix.stage == 'lint'
        run: |
          apt-get update -qq
          apt-get install -qq -y --no-install-recommends pipx
          PIPX_BIN_DIR=/usr/local/bin pipx install 'ruff==0.16.*'
          GOBIN=/usr/local/bin go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
      - run: .ci/run ${{ matrix.stage }}
