# The gate and the action's self-test on every push and pull request.
# All other lanes and the vendor's images every night.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  YARD_PYTHON: python # the one from setup-python; ./yard would otherwise take the oldest that it finds

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
        python: ["3.11", "3.14"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache-dependency-path: scripts/build-real-pd
      - run: .ci/run

  action:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: cluster
        uses: ./
        with:
          tikv: 4
      - name: Use the cluster
        env:
          ENDPOINTS_OUTPUT: ${{ steps.cluster.outputs.pd-endpoints }}
        run: |
          test "$PD_ENDPOINTS" = "$ENDPOINTS_OUTPUT"
          test "$(curl -fsS "$PD_URL/pd/api/v1/stores" | grep -c '"state_name": "Up"')" = 4
          drillyard put greeting hello
          drillyard verify
      - if: failure()
        run: drillyard diagnose
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: evidence-${{ matrix.os }}
          path: ${{ steps.cluster.outputs.evidence }}

  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        lane: [simulation, processes, drills, clients, monitoring, containers, kubernetes, harnesses, overloaded]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      BASE_IMAGE: debian:bookworm-slim
      LANE: ${{ matrix.lane }}
      AS_ROOT: ${{ contains('clients monitoring containers kubernetes harnesses', matrix.lane) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11" # the official TiKV client has a wheel for no other version
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache-dependency-path: scripts/build-*
      - if: matrix.lane == 'kubernetes'
        uses: helm/kind-action@v1
        with:
          cluster_name: kind
      - if: matrix.lane == 'kubernetes'
        name: Load the test images into kind
        run: |
          ./yard version
          scripts/build-real-pd
          scripts/build-images
          kind load docker-image drillyard/pd-source:local drillyard/pd-emulator:local drillyard/tikv-emulator:local
          echo DRILLYARD_TEST_CONTEXT=kind-kind >>"$GITHUB_ENV"
      - if: env.AS_ROOT == 'false'
        name: Run the lane
        run: .ci/full "$LANE"
      - if: env.AS_ROOT == 'true'
        name: Run the lane as root, for network namespaces and packages
        run: |
          sudo git config --system --add safe.directory "$PWD"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/full "$LANE"
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: lane-${{ matrix.lane }}
          path: .cache/lanes
          include-hidden-files: true

  vendor-images:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - name: The runtime contract
        run: ./yard verify-vendor --report vendor.md
      - if: ${{ !cancelled() }}
        name: The solutions of a few drills
        run: ./yard drill check store-lost pd-quorum-lost leaders-evicted --solutions --runtime compose --jobs 1
      - if: ${{ !cancelled() }}
        name: Publish the report
        run: cat vendor.md >>"$GITHUB_STEP_SUMMARY"
