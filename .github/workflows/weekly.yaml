# Runs the checks that are too long for `.ci/run release`, each week or by hand.
name: weekly

on:
  schedule:
    - cron: "43 3 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        command:
          - KVORUM_TEST_SCALE=10 .ci/run release
          - cargo build --release --locked && tests/soak/run --program target/release/kvorum --minutes 60
          - tests/guest/run systemd power compose
          - tests/guest/run kubeadm
          - tests/guest/run chart
    uses: ./.github/workflows/gate.yaml
    with:
      command: ${{ matrix.command }}
