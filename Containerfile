# The image of raftkv. `make image` collects its files in dist/image and builds it.
#
# It has no base image: it contains the two programs, the libraries that they load, and the CA
# certificates for backups to S3. See docs/operations/containers.md.
FROM scratch

COPY dist/image/root/ /
# A new volume takes its owner and mode from /data. A container with another user ID has the group 0.
COPY --chown=65532:0 dist/image/volume/ /

LABEL org.opencontainers.image.title="raftkv" \
      org.opencontainers.image.description="A replicated key-value store with etcd's API"
# These variables let `podman exec CONTAINER raftkv-cli` use the certificate that `raftkv run` creates.
ENV PATH=/usr/bin \
    container=oci \
    RAFTKV_ENDPOINTS=127.0.0.1:7420 \
    RAFTKV_CA=/data/admin/ca.crt \
    RAFTKV_CERT=/data/admin/client.crt \
    RAFTKV_KEY=/data/admin/client.key
USER 65532:65532
VOLUME /data
EXPOSE 7420/tcp 7420/udp 7421/tcp 7421/udp
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["raftkv", "probe"]
ENTRYPOINT ["raftkv"]
CMD ["run", "--dir", "/data"]
