name: release
on:
  push: {tags: ["v*"]}
permissions: {}
jobs:
  tests:
    uses: ./.github/workflows/test.yml # zizmor: ignore[self-repository] actionlint rejects the newer syntax.
    permissions: {contents: read}
  checks:
    uses: ./.github/workflows/nightly.yml # zizmor: ignore[self-repository] actionlint rejects the newer syntax.
    permissions: {contents: read}
  release:
    needs: [tests, checks]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    environment: release
    permissions:
      contents: write # The files of the release.
    steps:
      - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
        with: {persist-credentials: false}
      # The Dockerfile pins Rust and Debian 12. Binaries linked on the runner would need its newer glibc.
      - run: docker build --target programs --build-arg "KV_COMMIT=${GITHUB_SHA::7}" --output target/debian-12 .
      - run: KV_BUILT=target/debian-12/bin deploy/release
      - run: deploy/publish "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
          KV_IMAGE: ${{ vars.IMAGE }}
          KV_REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          KV_REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
