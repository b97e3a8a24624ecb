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
      - run: make soak TIME=1h
