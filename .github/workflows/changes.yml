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
