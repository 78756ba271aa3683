# Builds and tests the release artefacts. A version tag also creates a draft release; a manual run publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]
  workflow_dispatch:

permissions: {}

concurrency:
  group: release-${{ github.event_name }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    outputs:
      version: ${{ steps.manifest.outputs.version }}
      rust: ${{ steps.manifest.outputs.rust }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Read Cargo.toml
        id: manifest
        run: |
          python3 - >>"$GITHUB_OUTPUT" <<'END'
          import tomllib
          with open("Cargo.toml", "rb") as manifest:
              package = tomllib.load(manifest)["workspace"]["package"]
          print(f"version={package['version']}\nrust={package['rust-version']}")
          END
      - name: Check that the tag is the version
        if: github.ref_type == 'tag'
        env:
          VERSION: ${{ steps.manifest.outputs.version }}
        run: |
          if [[ $GITHUB_REF_NAME != "v$VERSION" ]]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has the version $VERSION."
            exit 1
          fi

  # Each architecture is built natively: the image takes the host's glibc, and PGO and the tests run the programs.
  packages:
    name: packages (${{ matrix.arch }})
    needs: version
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
    env:
      VERSION: ${{ needs.version.outputs.version }}
      NAME: pinion-${{ needs.version.outputs.version }}-linux-${{ matrix.arch }}
      RUSTUP_TOOLCHAIN: ${{ needs.version.outputs.rust }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes podman slirp4netns uidmap redis-tools python3-venv
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install cargo-zigbuild==0.24.1 ziglang==0.15.2
          echo "$RUNNER_TEMP/zig/bin" >>"$GITHUB_PATH"
      - name: Build
        env:
          # If this repository variable is not set, the maintainer is the author of the last commit.
          DEB_MAINTAINER: ${{ vars.DEB_MAINTAINER }}
        run: packaging/build tar deb image

      - name: Write the smoke test
        run: |
          cat >"$RUNNER_TEMP/smoke" <<'END'
          #!/bin/bash -eux
          # Waits for the server on port $1, and stores and reads a key.
          for _ in {1..60}; do
            [[ $(redis-cli -p "$1" PING) == PONG ]] && break
            sleep 0.5
          done
          [[ $(redis-cli -p "$1" SET greeting hello) == OK ]]
          [[ $(redis-cli -p "$1" EVAL 'return redis.call("GET", KEYS[1])' 1 greeting) == hello ]]
          END
          chmod +x "$RUNNER_TEMP/smoke"
      - name: Test the tarball
        run: |
          tar -xf "target/packages/$NAME.tar.gz" -C "$RUNNER_TEMP"
          cd "$RUNNER_TEMP/$NAME"
          [[ $(bin/pinion --version) == "pinion $VERSION"$'\n'* ]]
          for tool in bin/pinion-*; do
            "$tool" --help >/dev/null
          done
          bin/pinion --port 7001 --memcached-port 0 --metrics-bind "" &
          server=$!
          "$RUNNER_TEMP/smoke" 7001
          kill "$server"
          wait "$server"
      - name: Test the Debian package
        run: |
          sudo apt-get install --yes ./target/packages/pinion_*.deb
          "$RUNNER_TEMP/smoke" 6379 || { sudo journalctl --unit pinion --no-pager; exit 1; }
          systemctl is-active pinion
          sudo apt-get purge --yes pinion
      - name: Run Debian's lintian
        run: |
          podman run --rm --volume "$PWD/target/packages:/packages:ro" docker.io/library/debian:12 sh -ec '
            apt-get update
            apt-get install --yes --no-install-recommends lintian
            lintian --allow-root --fail-on error /packages/pinion_*.deb'
      - name: Test the image
        run: |
          podman load --input "target/packages/$NAME-image.tar"
          PINION_REQUIREPASS=$(openssl rand -hex 16)
          export PINION_REQUIREPASS
          podman run --detach --name pinion --pull never --read-only --cap-drop ALL --publish 127.0.0.1:7002:6379 \
            --env PINION_REQUIREPASS "localhost/pinion:$VERSION"
          trap 'podman logs pinion' EXIT
          REDISCLI_AUTH=$PINION_REQUIREPASS "$RUNNER_TEMP/smoke" 7002
          podman exec pinion pinion --health-check
          podman stop pinion
          [[ $(podman wait pinion) == 0 ]]

      - uses: actions/upload-artifact@v7
        with:
          name: part-${{ matrix.arch }}
          path: |
            target/packages/pinion[-_]*
            target/packages/SHA256SUMS
          if-no-files-found: error
          retention-days: 1

  chart:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
    env:
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Package the Helm chart
        run: |
          helm package packaging/helm/pinion --version "$VERSION" --app-version "$VERSION" --destination target/chart
          cd target/chart
          helm lint "pinion-$VERSION.tgz"
          sha256sum "pinion-$VERSION.tgz" >SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: part-chart
          path: target/chart
          if-no-files-found: error
          retention-days: 1

  collect:
    needs: [packages, chart]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: part-*
          path: parts
      - name: Merge and verify the checksums
        run: |
          mkdir release
          mv parts/*/pinion* release
          sort --key 2 parts/*/SHA256SUMS >release/SHA256SUMS
          cd release
          sha256sum --check --strict SHA256SUMS
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: release
          if-no-files-found: error
          retention-days: 14

  # The only job that can write. It runs no code from the repository.
  draft:
    if: github.event_name == 'push'
    needs: [version, collect]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: release
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          VERSION: ${{ needs.version.outputs.version }}
        run: |
          options=(--draft --verify-tag --title "Pinion $VERSION")
          [[ $VERSION != *-* ]] || options+=(--prerelease)
          changes=$GITHUB_SERVER_URL/$GH_REPO/blob/v$VERSION/CHANGELOG.md
          gh release create "v$VERSION" "${options[@]}" --notes "See the [changelog]($changes)." release/*
