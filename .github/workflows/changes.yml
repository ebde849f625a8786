name: Changes

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: changes-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    uses: ./.github/workflows/checks.yml
    with:
      script: run

  # The README's two commands, as a user without root.
  platforms:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, macos-15-intel, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - name: Start a node and write to it
        run: |
          cargo run --release --locked -- --daemonize yes --pidfile target/steadfast.pid
          target/release/steadfast cli -e set key value
          target/release/steadfast cli shutdown
      - run: cargo test --locked --no-fail-fast
