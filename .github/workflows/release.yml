# Pushing the tag vVERSION publishes the version in Cargo.toml under this repository's name.
# A manual run is a rehearsal: it builds and tests everything, and publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
      manual: ${{ steps.names.outputs.manual }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: names
        name: Read the version, and compare any tag with it
        run: |
          version=$(sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q;}' Cargo.toml)
          if [ "$GITHUB_REF_TYPE" = tag ] && [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
          {
            echo "version=$version"
            echo "image=ghcr.io/${GITHUB_REPOSITORY,,}"
            echo "manual=https://${GITHUB_REPOSITORY_OWNER,,}.github.io/${GITHUB_REPOSITORY#*/}"
          } >>"$GITHUB_OUTPUT"

  test:
    needs: version
    uses: ./.github/workflows/ci.yml

  test-arm64:
    needs: version
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make test TIERS="main long"

  package:
    needs: version
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    # The oldest supported C library.
    container: debian:12
    timeout-minutes: 120
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make package
        env:
          IMAGE_REPOSITORY: ${{ needs.version.outputs.image }}
          MANUAL_URL: ${{ needs.version.outputs.manual }}
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: dist
          if-no-files-found: error

  # The tests above use a debug build. This job runs the binary and the image that are published.
  image:
    needs: [version, package]
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    env:
      ARCH: ${{ matrix.arch }}
      MANUAL_URL: ${{ needs.version.outputs.manual }}
      VERSION: ${{ needs.version.outputs.version }}
      TAG: ${{ needs.version.outputs.image }}:${{ needs.version.outputs.version }}-${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: ${{ matrix.arch }}
          path: dist
      - name: Build the image
        run: |
          binary=$(mktemp -d)
          tar --extract --file "dist/trellis-$VERSION-linux-$ARCH.tar.gz" --directory "$binary"
          grep -qF "$MANUAL_URL" "$binary/trellis"
          docker build --file deploy/Dockerfile --build-context "build=$binary" \
            --build-arg "VERSION=$VERSION" --build-arg "REVISION=$GITHUB_SHA" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" --tag "$TAG" .
          docker save --output image.tar "$TAG"
      - name: Store a job, and look for the notices
        run: |
          trap 'docker logs trellis' EXIT
          docker run --detach --name trellis --read-only --cap-drop all --volume /var/lib/trellis --publish 127.0.0.1:11300:11300 "$TAG"
          docker exec trellis /trellis health --wait 60
          printf 'put 0 0 60 5\r\nhello\r\nquit\r\n' | nc -w 10 127.0.0.1 11300 | grep INSERTED
          docker exec trellis /trellis snapshot
          docker cp trellis:/usr/share/doc/trellis doc
          test -s doc/LICENSE-MIT
          grep '^==== librocksdb-sys' doc/THIRD-PARTY-NOTICES
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.arch }}
          path: image.tar

  sbom:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - run: sh tests/scripts/install.sh rust python && . tests/scripts/cache.sh && python3 deploy/sbom.py >sbom.json
      - uses: actions/upload-artifact@v7
        with:
          name: sbom
          path: sbom.json

  manual:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      # The page for missing addresses needs the site's path to find its styles.
      - run: MDBOOK_OUTPUT__HTML__SITE_URL="/${GITHUB_REPOSITORY#*/}/" make docs
      - uses: actions/upload-pages-artifact@v5
        with:
          path: dist/manual

  publish-manual:
    needs: publish
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.pages.outputs.page_url }}
    steps:
      - id: pages
        uses: actions/deploy-pages@v5

  publish:
    needs: [version, test, test-arm64, package, image, sbom, manual]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    env:
      VERSION: ${{ needs.version.outputs.version }}
      IMAGE: ${{ needs.version.outputs.image }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: artifacts
      - name: Collect the packages
        run: |
          mkdir dist
          for arch in amd64 arm64; do
            (cd "artifacts/$arch" && sha256sum --check SHA256SUMS)
            cp "artifacts/$arch"/trellis* dist/
          done
          cp artifacts/sbom/sbom.json "dist/trellis-$VERSION.spdx.json"
          (cd dist && sha256sum trellis* >SHA256SUMS)
      - uses: actions/attest-build-provenance@v4
        with:
          subject-path: dist/trellis*
      - name: Log in to the registry
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - name: Push the image
        id: image
        run: |
          for arch in amd64 arm64; do
            docker load --input "artifacts/image-$arch/image.tar"
            docker push "$IMAGE:$VERSION-$arch"
          done
          docker buildx imagetools create --tag "$IMAGE:$VERSION" "$IMAGE:$VERSION-amd64" "$IMAGE:$VERSION-arm64"
          digest=$(docker buildx imagetools inspect "$IMAGE:$VERSION" --format '{{json .Manifest}}' | jq -r .digest)
          echo "digest=$digest" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v4
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
      - name: Push the chart
        run: helm push "dist/trellis-$VERSION.tgz" "oci://$IMAGE/charts"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "Trellis $VERSION" \
            --notes "Image: \`$IMAGE:$VERSION\`. Chart: \`oci://$IMAGE/charts/trellis\`. See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
