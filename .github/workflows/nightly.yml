# Runs .ci/full. Each step gets its own job, because a job may run for at most six hours.
name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: List the steps
        id: list
        shell: bash
        run: .ci/full --list | jq --raw-input --raw-output '"steps=\(split(" ") | tojson)"' >>"$GITHUB_OUTPUT"

  full:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    uses: ./.github/workflows/checks.yml
    with:
      script: full
      step: ${{ matrix.step }}
