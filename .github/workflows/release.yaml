# Publishes a release from a tag such as v0.8.0: the files of tools/package/run, the images and the crates.
# The repository's environment `release` must have:
#   variables  IMAGE_PREFIX (REGISTRY/NAMESPACE, in lower case), REGISTRY_USER
#   secrets    REGISTRY_PASSWORD, CARGO_REGISTRY_TOKEN
# After a failure, run the failed jobs again, or all of them: each continues with what is missing.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  gate:
    uses: ./.github/workflows/gate.yaml
    with:
      command: .ci/run release

  # A missing setting or a wrong password stops the release before anything is public.
  settings:
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - env:
          IMAGE_PREFIX: ${{ vars.IMAGE_PREFIX }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          : "${IMAGE_PREFIX:?}" "${REGISTRY_USER:?}" "${REGISTRY_PASSWORD:?}" "${CARGO_REGISTRY_TOKEN:?}"
          buildah login --username "$REGISTRY_USER" --password-stdin "${IMAGE_PREFIX%%/*}" <<<"$REGISTRY_PASSWORD"

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # The checks mount file systems and boot a Debian root. Without an init, a process that has ended stays a zombie.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          # The checks build the last release.
          fetch-depth: 0
          persist-credentials: false
      - name: The tag names the version
        run: |
          git config --global --add safe.directory "$PWD"
          grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # The training of the program uses etcd's Go client.
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: ./.github/actions/python
      - run: tools/package/run
      - run: tools/package/check-full
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
          overwrite: true

  files:
    needs: [gate, settings, packages]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: target/packages
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: tools/release/publish-files "$GITHUB_REF_NAME" target/packages

  images:
    needs: files
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # A rerun builds another binary, because its profile differs. Published files stay, so the images come from those.
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release download "$GITHUB_REF_NAME" --dir target/packages
          cd target/packages
          sha256sum --check --quiet SHA256SUMS
      - env:
          IMAGE_PREFIX: ${{ vars.IMAGE_PREFIX }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          buildah login --username "$REGISTRY_USER" --password-stdin "${IMAGE_PREFIX%%/*}" <<<"$REGISTRY_PASSWORD"
          tools/package/push-images "$IMAGE_PREFIX"

  # Last, because a published crate cannot be replaced.
  crates:
    needs: [files, images]
    runs-on: ubuntu-24.04
    # crates.io takes five new crates at once, and then one in ten minutes. GitHub allows no longer time.
    timeout-minutes: 360
    container: rust:1.100-bookworm
    environment: release
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/python
      - env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          git config --global --add safe.directory "$PWD"
          tools/release/publish-crates crates-io
