name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: write
  packages: write

jobs:
  publish:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: sudo apt-get update && sudo apt-get install --yes musl-tools protobuf-compiler libprotobuf-dev
      - run: rustup update stable --no-self-update && rustup target add x86_64-unknown-linux-musl
      - run: ci/release.sh x86_64-unknown-linux-musl
      - run: docker build --tag lockattr .
      - name: Check that the tag is the version
        run: test "$(docker run --rm lockattr --version)" = "lockattr ${GITHUB_REF_NAME#v}"
      - name: Publish the image and the archive
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker tag lockattr "$image"
          docker push "$image"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "Image: $image. See CHANGELOG.md." target/dist/*.tar.gz*
