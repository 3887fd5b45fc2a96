name: test
on:
  push: {branches: [main]}
  pull_request:
  workflow_call:
  workflow_dispatch:
    inputs:
      extent: {description: "quick, or empty for everything", default: ""}
permissions: {contents: read}
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with: {fetch-depth: 0, persist-credentials: false}
      - run: .ci/select-rust
      - run: .ci/as-root .ci/run ${EXTENT:+"$EXTENT"}
        env:
          EXTENT: ${{ inputs.extent }}
