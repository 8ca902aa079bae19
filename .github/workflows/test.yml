# Runs the default, internals and clients tiers on pushes and pull requests, and the full and long tiers every night.
name: test

on:
  push:
    branches: ["**"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    name: .ci/run ${{ matrix.arguments }}
    strategy:
      fail-fast: false
      matrix:
        # The long tier is divided by area to fit the time limit. tests/structure/test_tiers.py checks the division.
        arguments: >-
          ${{ fromJSON((github.event_name == 'push' || github.event_name == 'pull_request') && '[""]' || '[
            "--full",
            "--long rust",
            "--long lint cli ops tests/protocol",
            "--long tests/cluster",
            "--long chaos crash upgrade tests/kraft",
            "--long tests/clients tests/groups tests/transactions",
            "--long remote link",
            "--long registry tests/tables",
            "advisories"
          ]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.arguments == '' && 90 || 360 }}
    steps:
      - uses: actions/checkout@v4
        with:
          # Upgrade tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/clients/go/go.mod
          cache-dependency-path: tests/clients/go/go.sum
      - uses: mamba-org/setup-micromamba@v2
      - name: Allow user namespaces, which Ubuntu restricts
        run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the tests
        env:
          ARGUMENTS: ${{ matrix.arguments }}
        run: |
          read -ra arguments <<<"$ARGUMENTS"
          if [ "${arguments[0]:-}" = --long ]; then
            # The Docker and package tests need root.
            git config --global --add safe.directory "$PWD"
            sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run "${arguments[@]}"
          else
            .ci/run "${arguments[@]}"
          fi
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ strategy.job-index }}
          path: .cache/logs
          include-hidden-files: true
