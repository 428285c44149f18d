name: Release

on:
  push:
    tags: ['v*']
  # A dry run, which publishes nothing.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        include:
          - { os: ubuntu-24.04, arch: amd64, target: x86_64-unknown-linux-musl }
          - { os: ubuntu-24.04-arm, arch: arm64, target: aarch64-unknown-linux-musl }
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: sudo apt-get update && sudo apt-get install --yes musl-tools protobuf-compiler libprotobuf-dev
      - run: rustup update stable --no-self-update && rustup target add ${{ matrix.target }}
      - run: cargo publish --workspace --locked --all-features --dry-run
      - run: ci/release.sh ${{ matrix.target }}
      - run: docker build --tag lockattr:${{ matrix.arch }} .
      - name: Run the image, and check that the tag is its version
        run: |
          version=$(docker run --rm lockattr:${{ matrix.arch }} --version)
          test "$GITHUB_REF_TYPE" != tag || test "$version" = "lockattr ${GITHUB_REF_NAME#v}"
      - run: docker save --output target/dist/image-${{ matrix.arch }}.tar lockattr:${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: target/dist/*.tar*

  publish:
    if: github.event_name == 'push'
    needs: [tests, build]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          merge-multiple: true
      - name: Publish the image and the archives
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "lockattr:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "Image: $image. See CHANGELOG.md." ./*.tar.gz*
