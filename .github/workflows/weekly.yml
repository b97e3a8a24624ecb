name: Weekly

on:
  schedule:
    - cron: "43 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

env:
  GOTOOLCHAIN: auto # the image says local, and would ignore a newer toolchain in go.mod

jobs:
  guests:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [nfstest, machinetest, platformtest]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: golang:1.26-bookworm # the guests are made of Debian 12's packages
      # The tests create namespaces, and CRIU examines the kernel. qemu emulates the processors, and needs no KVM.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/install
      - run: make ${{ matrix.target }}
