# Builds the packages, the wheels, the image and the chart. A tag such as v0.7.0 publishes them with this repository; a
# manual run only builds them. Nothing is sent to PyPI.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        # A job for a retired runner would wait for a day, so macOS has the label that is never retired.
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-latest]
    runs-on: ${{ matrix.os }}
    # Chronik has never been linked on macOS. If that fails, the release has only the packages for Linux.
    continue-on-error: ${{ startsWith(matrix.os, 'macos') }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      # The load generator of profile-guided optimization is written in Go.
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/clients/go/go.mod
          cache: false
      # A binary needs the C library of its build machine or a newer one, and the runner's is newer than the image's.
      - name: Compile on Debian 12
        if: runner.os == 'Linux'
        run: |
          docker run --rm --user "$(id -u):$(id -g)" --volume "$PWD:/source" --workdir /source --env HOME=/tmp \
            --volume "$HOME/.cargo:/tmp/.cargo" --volume "$HOME/.rustup:/tmp/.rustup" \
            --volume "$(go env GOROOT):/usr/local/go:ro" "python:$(cat .python-version)-bookworm" sh -c \
            'PATH=$PATH:/tmp/.cargo/bin:/usr/local/go/bin scripts/build-dist'
      - name: Compile on macOS
        if: runner.os == 'macOS'
        run: scripts/build-dist
      - name: Build the packages and the wheel
        env:
          DEB_MAINTAINER: ${{ vars.DEB_MAINTAINER }}
        run: scripts/package --binary target/dist/chronik-server --output dist
      - name: Check that the tag is the version
        if: github.ref_type == 'tag'
        run: test "v$(target/dist/chronik-server --version | cut -d' ' -f2)" = "$GITHUB_REF_NAME"
      - name: Serve a client from the tarball
        run: |
          cd "$RUNNER_TEMP"
          tar -xzf "$GITHUB_WORKSPACE"/dist/*.tar.gz --strip-components 1
          bin/chronik-server --bind 127.0.0.1 &
          trap 'kill %1' EXIT
          bin/chronik status --wait 1m
          bin/chronik topic create smoke
          echo hello | bin/chronik produce smoke
          bin/chronik consume smoke | grep hello
      - name: Test the example application with the wheel
        run: |
          cd "$RUNNER_TEMP"
          cp -R "$GITHUB_WORKSPACE/examples/orders" .
          python3 -m venv venv
          venv/bin/pip install "$GITHUB_WORKSPACE"/dist/*.whl pytest kafka-python --constraint "$GITHUB_WORKSPACE/tests/requirements.txt"
          venv/bin/pytest orders
      - name: Build the image
        if: runner.os == 'Linux'
        run: |
          install -D target/dist/chronik-server target/image/chronik-server
          docker build --tag "chronik:$(dpkg --print-architecture)" --build-arg BINARY=target/image/chronik-server \
            --build-arg BUILD_BASE=debian:bookworm-slim \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA" .
          docker run --rm "chronik:$(dpkg --print-architecture)" --version
          docker save --output "dist/image-$(dpkg --print-architecture).tar" chronik
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.os }}
          path: dist
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Push the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load --input "dist/image-$architecture.tar"
            docker tag "chronik:$architecture" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Package the chart, with that image as its default
        run: |
          sed -i "s|^  repository: .*|  repository: ghcr.io/${GITHUB_REPOSITORY,,}|; /^# No image is published/d" \
            charts/chronik/values.yaml
          helm package charts/chronik --destination dist --version "${GITHUB_REF_NAME#v}" --app-version "${GITHUB_REF_NAME#v}"
      - name: Create the release
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." dist/chronik*
