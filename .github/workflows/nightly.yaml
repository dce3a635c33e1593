# Runs the simulator and the seeded tests with fresh seeds each night. The log has the command that repeats each failure.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # The tests need the same rights as in the gate.
      options: --privileged --init --shm-size=1g
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/python
      - run: tools/install procps
      - run: tests/seeds/run --minutes 120
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs
          path: target/seeds/*.log
          overwrite: true
