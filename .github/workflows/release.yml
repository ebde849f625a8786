# Publishes a release from a tag such as v0.1.0. Only the last job may write, and it runs no third-party action and compiles nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/checks.yml
    with:
      script: run

  profile:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The version of Rust must be that of the Dockerfile.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: .ci/profile
      - uses: actions/upload-artifact@v7
        with:
          name: profile-${{ matrix.runner }}
          path: .cargo/release.profdata
          include-hidden-files: true
          if-no-files-found: error
          retention-days: 7

  build:
    needs: profile
    strategy:
      matrix:
        include:
          - { part: linux-amd64, runner: ubuntu-24.04 }
          - { part: linux-arm64, runner: ubuntu-24.04-arm }
          - { part: macos-amd64, runner: macos-15-intel }
          - { part: macos-arm64, runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - if: runner.os == 'Linux'
        uses: actions/download-artifact@v7
        with:
          name: profile-${{ matrix.runner }}
          path: .cargo
      - if: runner.os == 'macOS'
        run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: .ci/release build "$GITHUB_REF_NAME" target/release-files ${{ matrix.part }}
      - uses: actions/upload-artifact@v7
        with:
          name: part-${{ matrix.part }}
          path: target/release-files/steadfast*
          if-no-files-found: error
          retention-days: 7

  # Adds the remaining files and the checksums, and tests the very files that will be published.
  complete:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      options: --privileged --init # the tests start a Docker Engine
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - uses: actions/download-artifact@v7
        with:
          pattern: part-*
          merge-multiple: true
          path: target/release-files
      - run: .ci/release build "$GITHUB_REF_NAME" target/release-files packages
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: target/release-files
          if-no-files-found: error
          retention-days: 7
      - run: RELEASE_FILES=target/release-files .ci/full release

  publish:
    needs: [check, complete]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write # creates the release
      packages: write # pushes the image
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: release
          path: target/release-files
      - name: Push the image and create the release
        shell: bash
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          .ci/release publish "$GITHUB_REF_NAME" target/release-files "ghcr.io/${GH_REPO,,}"
