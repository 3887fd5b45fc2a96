name: release checks
on:
  schedule: [{cron: "17 1 * * *"}]
  workflow_call:
  workflow_dispatch:
permissions: {contents: read}
jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with: {persist-credentials: false}
      # Hosted runners have only cgroup v2.
      - id: list
        run: echo "steps=$(.ci/release --list | awk '!/cgroup v1/ { print $1 }' | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"
  check:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with: {fetch-depth: 0, persist-credentials: false}
      - run: .ci/select-rust
      - run: .ci/as-root .ci/release "$STEP"
        env:
          STEP: ${{ matrix.step }}
      - if: failure()
        uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with: {name: "${{ matrix.step }}", path: target/ci}
