# A tag such as v0.4.0 becomes a draft release with the packages, the images and their checksums.
# Read notices/README.md before you publish the draft.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-24.04
    # The program includes the C library, so build it on the Debian release on which the gate tests it.
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          # A package's version includes the number of commits.
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to a user outside the container
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install the tools for packaging and for ARM
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross python3 rpm
          rustup target add aarch64-unknown-linux-gnu
      - run: cargo fetch --locked
      - run: packaging/notices --toolchain
      - run: packaging/release "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/publish
          if-no-files-found: error
          compression-level: 0

  # Only this job may write to the repository, and it runs no code of the project or its dependencies.
  draft:
    needs: [ci, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - run: sha256sum --check SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          changelog=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" dkc* SHA256SUMS --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --title "dkc ${GITHUB_REF_NAME#v}" --notes "Read the [changelog]($changelog) before you upgrade."
