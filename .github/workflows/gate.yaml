# Runs the gate, .ci/run, on each push to a branch. Other workflows call it to run longer checks on the same system.
name: gate

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      command:
        description: What to run instead of the gate
        type: string
        required: true

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  gate:
    # A pull request from a branch of this repository has the run of its push.
    if: github.event_name == 'push' || github.event.pull_request.head.repo.full_name != github.repository
    runs-on: ubuntu-24.04
    # GitHub allows no more than 360 minutes.
    timeout-minutes: ${{ inputs.command && 360 || 90 }}
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces and mount file systems. Without an init, a process that has ended stays a zombie.
      # The store's crash tests keep their files in /dev/shm.
      options: --privileged --init --shm-size=1g
    steps:
      - uses: actions/checkout@v6
        with:
          # The gate builds the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: ./.github/actions/python
      - name: Install what the image lacks
        run: |
          git config --global --add safe.directory "$PWD"
          rustup component add clippy rustfmt
          tools/install procps
          curl --fail --silent --show-error --location \
            "https://archive.apache.org/dist/maven/maven-3/$MAVEN/binaries/apache-maven-$MAVEN-bin.tar.gz" |
            tar --extract --gzip --directory /opt
          echo "/opt/apache-maven-$MAVEN/bin" >>"$GITHUB_PATH"
        env:
          MAVEN: 3.10.3
      # An older cache helps too, because tools/install replaces only the tools whose entries have changed.
      - uses: actions/cache@v5
        with:
          path: target/tools
          key: tools-${{ hashFiles('tools/tools.toml', 'tools/lint/package-lock.json', 'tests/clients/node/package-lock.json') }}
          restore-keys: tools-
      # Another attempt of a release skips the steps that have passed.
      - if: endsWith(inputs.command, 'release')
        uses: actions/cache/restore@v5
        with:
          path: target/gate/passed
          key: passed-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: passed-${{ github.run_id }}-
      - run: ${{ inputs.command || '.ci/run' }}
        # This leaves the job time to save its progress.
        timeout-minutes: 345
        env:
          REQUIRE_ADVISORIES: "1"
      - if: always() && endsWith(inputs.command, 'release')
        uses: actions/cache/save@v5
        with:
          path: target/gate/passed
          key: passed-${{ github.run_id }}-${{ github.run_attempt }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: |
            target/gate/*.log
            target/clients/*.log
            target/guest/*/*.log
          overwrite: true
