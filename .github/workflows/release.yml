# On a tag, runs the checks, pushes the image and the Helm chart to the repository's container registry,
# and creates a draft release with the packages. The crates are published by hand.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names the version in Cargo.toml
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version." >&2
            exit 1
          fi

  advisories:
    uses: ./.github/workflows/advisories.yml

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  package:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # Programs that are built on the oldest supported Debian also run on newer systems.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Install Go, for the load that the optimized server is trained on
        uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: make tarball OPTIMIZED=1
      - name: Start the programs of the package and of the tarball
        run: |
          mkdir /tmp/deb /tmp/tarball
          dpkg-deb --extract dist/*.deb /tmp/deb
          tar -xf dist/*.tar.gz -C /tmp/tarball
          scripts/check-programs /tmp/deb/usr/bin
          scripts/check-programs "$(dirname "$(find /tmp/tarball -type f -name raftkv-cli -executable)")"
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: |
            dist/*.deb
            dist/*.tar.gz
          if-no-files-found: error

  image:
    needs: version
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The image gets the libraries of the system that builds it.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    env:
      # Podman cannot use overlayfs on top of the container's own overlayfs.
      STORAGE_DRIVER: vfs
      BUILDAH_ISOLATION: chroot
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make image
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.architecture }}
          path: dist/raftkv-image.tar
          if-no-files-found: error

  start:
    needs: [package, image]
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: "{image-${{ matrix.architecture }},packages-${{ matrix.runner }}}"
          merge-multiple: true
          path: dist
      - name: Start the image
        run: |
          docker load --input dist/raftkv-image.tar
          docker run --detach --name raftkv localhost/raftkv:latest
          timeout 60 sh -c 'until docker exec raftkv raftkv-cli put greeting hello; do sleep 1; done'
          test "$(docker exec raftkv raftkv-cli get greeting)" = hello
      - name: Start the tarball on a rebuild of RHEL 9
        run: |
          mkdir tarball
          tar -xf dist/*.tar.gz -C tarball
          docker run --rm --volume "$PWD:/work" --workdir /work rockylinux:9 \
            scripts/check-programs "$(dirname "$(find tarball -type f -name raftkv-cli -executable)")"

  publish:
    needs: [advisories, ci, start]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install micromamba, which provides Helm
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          merge-multiple: true
          path: dist
      - uses: actions/download-artifact@v4
        with:
          pattern: image-*
          path: dist
      - name: Name the image, in the lower case that registries require
        run: |
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_ENV"
          echo "VERSION=${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
          echo "$HOME/.cache/raftkv/tools/helm/bin" >>"$GITHUB_PATH"
      - run: make chart IMAGE="$IMAGE"
      - name: Log in to the registry
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - name: Push the image of each architecture, and a manifest list of both
        run: |
          for architecture in amd64 arm64; do
            docker load --input "dist/image-$architecture/raftkv-image.tar"
            docker tag localhost/raftkv:latest "$IMAGE:$VERSION-$architecture"
            docker push "$IMAGE:$VERSION-$architecture"
          done
          docker buildx imagetools create --tag "$IMAGE:$VERSION" "$IMAGE:$VERSION-amd64" "$IMAGE:$VERSION-arm64"
      - name: Push the chart, whose name and version Helm appends to the address
        run: helm push "dist/raftkv-$VERSION.tgz" "oci://$IMAGE/charts"
      - name: Create a draft release, which a maintainer publishes
        working-directory: dist
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum -- *.deb *.tar.gz *.tgz >SHA256SUMS
          cat >notes.md <<END
          CHANGELOG.md lists the changes and the upgrade steps.

          - Image: \`$IMAGE:$VERSION\`
          - Helm chart: \`oci://$IMAGE/charts/raftkv\`, version $VERSION
          END
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md -- *.deb *.tar.gz *.tgz SHA256SUMS
