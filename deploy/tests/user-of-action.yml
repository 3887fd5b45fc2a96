on:
  workflow_dispatch:
    inputs: {history: {required: true}}
jobs:
  check:
    runs-on: ubuntu-latest
    steps:
      - uses: ./.github/actions/check-history
        with:
          history: ${{ inputs.history }}
