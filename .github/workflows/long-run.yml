# Runs the checks that are too slow for the merge gate, and fresh seeds, every night.
name: Long run

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions: {}

concurrency:
  group: long-run

defaults:
  run:
    shell: bash

jobs:
  long-run:
    name: ${{ matrix.areas }}
    strategy:
      fail-fast: false
      matrix:
        # Together these are all areas.
        areas: [tests packaging lua, glommio speed endurance, system simulator, fuzz]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    env:
      AREAS: ${{ matrix.areas }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the toolchain of Cargo.toml
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"
      - name: Run
        # Less than the job's limit, so that the logs are still kept.
        timeout-minutes: 170
        # As root, it can install packages, and test clusters in network namespaces.
        run: |
          read -ra areas <<<"$AREAS"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" scripts/long-run --minutes 90 "${areas[@]}"
      - name: Make root's files readable
        if: failure()
        run: sudo chmod -R a+rX target /tmp/pinion-endurance-* || true
      - name: Keep the logs and inputs of failures
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures-${{ strategy.job-index }}
          path: |
            target/long-run
            target/tmp/pinion-*
            /tmp/pinion-endurance-*
            */*/fuzz/artifacts
