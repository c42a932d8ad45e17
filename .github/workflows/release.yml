# On a tag, runs the checks, and starts every artifact on both architectures. It then pushes the image and the
# Helm chart to the repository's container registry, and creates a draft release with the packages. The crates
# are published by hand.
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
    outputs:
      image: ${{ steps.names.outputs.image }}
      version: ${{ steps.names.outputs.version }}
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
      - name: Name the image, in the lower case that registries require
        id: names
        run: |
          echo "image=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"
          echo "version=${GITHUB_REF_NAME#v}" >>"$GITHUB_OUTPUT"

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
    container: rust:1.100-bookworm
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
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: make tarball OPTIMIZED=1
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
      image: rust:1.100-bookworm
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

  chart:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    env:
      IMAGE: ${{ needs.version.outputs.image }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install micromamba, which provides Helm
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make chart IMAGE="$IMAGE"
      - uses: actions/upload-artifact@v4
        with:
          name: chart
          path: dist/*.tgz
          if-no-files-found: error

  start:
    needs: [version, package, image, chart]
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 25
    env:
      IMAGE: ${{ needs.version.outputs.image }}
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: "{chart,image-${{ matrix.architecture }},packages-${{ matrix.runner }}}"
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
      - name: Install the Debian package, and start its systemd unit
        run: |
          sudo apt-get install --yes ./dist/raftkv_*.deb
          raftkv init --bootstrap unanimous --dir out --node n1=127.0.0.1
          sudo install -m 0640 -g raftkv out/n1/*.crt out/n1/*.key out/n1/raftkv.toml /etc/raftkv/
          sudo install -o raftkv -g raftkv -m 0600 out/n1/data/FIRST_START /var/lib/raftkv/
          sudo systemctl start raftkv
          # shellcheck source=/dev/null
          . out/admin/env
          raftkv-cli put greeting hello
          test "$(raftkv-cli get greeting)" = hello
          sudo systemctl stop raftkv
      - uses: azure/setup-helm@v4
      - uses: helm/kind-action@v1
        with:
          cluster_name: kind
      - name: Load the image into Kubernetes, under the name that it will be published with
        run: |
          docker tag localhost/raftkv:latest "$IMAGE:$VERSION"
          kind load docker-image "$IMAGE:$VERSION"
      - name: Install the Helm chart
        run: |
          helm install kv "dist/raftkv-$VERSION.tgz" --set image.pullPolicy=Never --wait
          for file in ca.crt tls.crt tls.key; do
            kubectl get secret kv-client -o go-template="{{ index .data \"$file\" | base64decode }}" >"$file"
          done
          kubectl port-forward service/kv 7420 &
          cli() { raftkv-cli --endpoints 127.0.0.1:7420 --ca ca.crt --cert tls.crt --key tls.key --timeout 60s "$@"; }
          cli put greeting hello
          test "$(cli get greeting)" = hello
          kill $!

  publish:
    needs: [version, advisories, ci, start]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      IMAGE: ${{ needs.version.outputs.image }}
      VERSION: ${{ needs.version.outputs.version }}
    permissions:
      contents: write
      packages: write
    steps:
      - uses: azure/setup-helm@v4
      - uses: actions/download-artifact@v4
        with:
          pattern: "{chart,packages-*}"
          merge-multiple: true
          path: dist
      - uses: actions/download-artifact@v4
        with:
          pattern: image-*
          path: dist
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
