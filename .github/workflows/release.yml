# The long checks and the packages of a release. Signing and publishing are manual: see docs/release.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  MILLRACE_CI_JOBS: 4

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # All parts of `.ci/run release`, divided because a hosted job is limited to six hours.
        parts:
          - source compiler tests
          - tours console deployments compatibility
          - clients features migration
          - chaos latency
          - packages
          - simulation
          - sanitizers
          - guests
    container:
      image: rust:1.95-bookworm
      # The tests need io_uring, namespaces, mounts and cgroups.
      options: --privileged --init --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: .ci/run release ${{ matrix.parts }}

  packages:
    needs: checks
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # Debian 12 determines the oldest glibc on which the packages run.
      image: rust:1.95-bookworm
      # Training needs io_uring, and buildah needs mounts.
      options: --privileged --init --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: .ci/dependencies --all
      - run: tools/packaging/build
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
