# The image of Trellis: the program, the libraries it needs, no shell, no root.
#
#   docker build -f deploy/Dockerfile -t trellis .                           from source
#   docker build -f deploy/Dockerfile -t trellis --build-context build=DIR . with the program DIR/trellis, in seconds
#
# podman and buildah take the same words, and want `--format docker` beside for the health check. What is built outside has to run with Debian 12's C library (2.36).

FROM docker.io/library/rust:1.95-slim-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends g++ libclang-dev make
WORKDIR /src
COPY . .
# The cache keeps RocksDB and Cargo's output for the next build.
RUN --mount=type=cache,target=/cache \
    server=$(BUILD_CACHE=/cache sh tests/scripts/server.sh release) && install -D --strip "$server" /trellis

# The C and C++ libraries, certificates, and a user called nonroot (65532).
FROM gcr.io/distroless/cc-debian12:nonroot
ARG VERSION=0.3.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="trellis" \
      org.opencontainers.image.description="A replicated, highly available beanstalkd" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION"
COPY --from=build /trellis /trellis
COPY deploy/image /
USER 65532:65532
# Made for that user, so that a fresh volume there is writable.
WORKDIR /var/lib/trellis
EXPOSE 11300 11301 11302
# A node that catches up or waits for a majority is not ready, and no reason to start it again.
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["/trellis", "health"]
ENTRYPOINT ["/trellis"]
CMD ["serve", "--config", "/etc/trellis/trellis.toml"]
