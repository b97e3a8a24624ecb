name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+", "v[0-9]+.[0-9]+.[0-9]+-*"]

permissions:
  contents: read

env:
  GOTOOLCHAIN: auto # the image says local, and would ignore a newer toolchain in go.mod

jobs:
  # It uses no cache, so that nothing from another run can get into a release.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: golang:1.26-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the programs and the SBOM take their version from the tags
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the source has the tag's version
        run: |
          version=${GITHUB_REF_NAME#v}
          grep -qxF "const release = \"${version%%-*}\"" internal/product/version.go || {
            echo "internal/product/version.go does not name ${version%%-*}: follow the steps of a release in CONTRIBUTING.md" >&2
            exit 1
          }
      - name: Install what the packages of the clients and the checks need
        run: |
          apt-get update -qq
          apt-get install -qq -y --no-install-recommends default-jdk-headless groff-base npm python3-pip python3-setuptools python3-wheel
      - run: make dist distcheck VERSION="${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  # Only this job may write, and it runs no code of the project or its dependencies.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
      - name: Attach the files and their checksums to a draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          sha256sum --check --strict SHA256SUMS
          mapfile -t files < <(awk '{ print $2 }' SHA256SUMS)
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --prerelease="$PRERELEASE" --title "lockerd ${GITHUB_REF_NAME#v}" \
            --notes "See [the changes]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)." SHA256SUMS "${files[@]}"
