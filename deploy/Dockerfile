# The Trellis image contains the binary and its libraries. It has no shell and does not run as root.
#
#   docker build -f deploy/Dockerfile -t trellis:0.10.0 .                           from source
#   docker build -f deploy/Dockerfile -t trellis:0.10.0 --build-context build=DIR . from the binary DIR/trellis, in seconds
#
# podman and buildah take the same arguments, but need `--format docker` to keep the health check. A prebuilt binary must run
# with Debian 13's C library (glibc 2.41). For an image that you distribute, use an unpacked release archive as DIR, because it
# has the third-party notices.

FROM docker.io/library/rust:1.100-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends g++ libclang-dev make
WORKDIR /src
COPY . .
# The address of the manual's site, which messages and the dashboard then link to.
ARG MANUAL_URL
# The cache keeps RocksDB and Cargo's output for the next build. Each architecture has its own, because the binary's path is the same.
# Cargo compares file times, so the sources are touched while the cache is locked. Otherwise it could keep another checkout's build.
ARG TARGETARCH
RUN --mount=type=cache,id=trellis-$TARGETARCH,target=/cache,sharing=locked \
    find . -type f -exec touch {} + && \
    server=$(BUILD_CACHE=/cache sh tests/scripts/server.sh release) && install -D --strip "$server" /trellis && \
    BUILD_CACHE=/cache sh -c '. tests/scripts/cache.sh; sh deploy/notices.sh' >/THIRD-PARTY-NOTICES

# DIR may lack THIRD-PARTY-NOTICES, and podman refuses a pattern that matches nothing. So this pattern also matches trellis, and
# the one below also matches the licenses.
FROM scratch AS files
COPY --from=build --chmod=644 /[tT][rH]* /
COPY --chmod=644 LICENSE-APACHE LICENSE-MIT /

# This base image provides the C library, libgcc, CA certificates, and the user nonroot (65532).
FROM gcr.io/distroless/cc-debian13:nonroot
ARG VERSION=0.10.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="trellis" \
      org.opencontainers.image.description="A replicated, highly available beanstalkd" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION"
# Without --chmod, files that were created under umask 077 would be closed to nonroot. The mode also applies to directories.
COPY --from=files --chmod=755 /trellis /trellis
COPY --from=files /[LT]* /usr/share/doc/trellis/
COPY --chmod=755 deploy/image /
USER 65532:65532
# WORKDIR creates a directory for that user, so that a new volume mounted there is writable. beanstalkd's images use /data.
WORKDIR /data
WORKDIR /var/lib/trellis
# Arguments replace CMD, and with it the configuration file. These defaults apply either way. TRELLIS_LISTEN and TRELLIS_DATA_DIR
# would override a mounted file.
ENV TRELLIS_LISTEN_DEFAULT=0.0.0.0
ENV TRELLIS_DATA_DIR_DEFAULT=/var/lib/trellis/node
EXPOSE 11300 11301 11302
# A node is unhealthy while it catches up or waits for a majority. Do not restart it for that reason.
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["/trellis", "health"]
ENTRYPOINT ["/trellis"]
CMD ["serve", "--config", "/etc/trellis/trellis.toml"]
