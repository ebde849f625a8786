# Runs .ci/run, or steps of .ci/full, in the environment that CONTRIBUTING.md describes. The other workflows call this one.
name: Checks

on:
  workflow_call:
    inputs:
      script:
        description: The script in .ci, `run` or `full`
        type: string
        required: true
      step:
        description: One step of the script. The default is all steps
        type: string
        default: ""

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # The tests create network namespaces and cgroups, and start a Docker Engine.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade step builds an earlier commit
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - name: Install rustfmt, Clippy and the system's tools
        run: |
          rustup component add clippy rustfmt
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends procps python3-venv
          git config --global --add safe.directory '*' # the checkout belongs to another user
      - name: Run the checks
        env:
          SCRIPT: ${{ inputs.script }}
          STEP: ${{ inputs.step }}
        run: |
          rm -f .ci/results.txt # a step runs even if it has passed elsewhere
          ".ci/$SCRIPT" ${STEP:+"$STEP"}
      - name: Keep the inputs that have failed
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failed-${{ inputs.script }}-${{ inputs.step }}
          path: |
            target/failed-plans
            fuzz/artifacts
          if-no-files-found: ignore
