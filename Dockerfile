# Image of one Chronik node.
#
# Compile inside Docker:
#   docker build -t chronik .
# Use a prebuilt binary:
#   docker build -t chronik --build-arg BINARY=target/image/chronik-server --build-arg BUILD_BASE=debian:bookworm-slim .
#
# BASE is the runtime image, and BUILD_BASE is the build image. The C library in BASE must be at least as new as the one
# in BUILD_BASE, or on the machine that built the binary.
ARG BASE=debian:bookworm-slim
ARG BUILD_BASE=rust:1.95-slim-bookworm

FROM ${BUILD_BASE} AS build
ARG BINARY=
# The commit that --version names; .git is not in the build context.
ARG SOURCE_COMMIT=
WORKDIR /source
COPY . .
RUN mkdir -p /out \
    && if [ -n "$BINARY" ]; then \
           cp "$BINARY" /out/chronik-server; \
       else \
           cargo build --release --locked --bin chronik-server && cp target/release/chronik-server /out/; \
       fi \
    && chmod 755 /out/chronik-server

FROM ${BASE}
ARG BASE
# CA certificates, and the programs that health checks for Kafka's images use. With your own BASE, the build also
# succeeds without a package mirror; that base should then contain these packages.
RUN packages="ca-certificates curl netcat-openbsd procps"; \
    dpkg -s $packages >/dev/null 2>&1 \
    || { apt-get update && apt-get install -y --no-install-recommends $packages && rm -rf /var/lib/apt/lists/*; } \
    || { echo "Cannot install $packages." >&2; [ "$BASE" != debian:bookworm-slim ]; }
COPY docker/ /usr/local/lib/chronik/
RUN bash /usr/local/lib/chronik/install
COPY --from=build /out/chronik-server /usr/local/bin/chronik-server
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001
# The data directory, unless a setting names another, or a volume is mounted at the path of one of Kafka's images.
VOLUME /var/lib/chronik
WORKDIR /home/appuser
ENV CHRONIK_IMAGE=1 CHRONIK_HTTP_PORT=9644
# Kafka, Raft and HTTP (health checks, metrics and console).
EXPOSE 9092 9093 9644
HEALTHCHECK --interval=2s --timeout=15s --start-period=60s --retries=8 CMD ["/usr/local/lib/chronik/health"]
ENTRYPOINT ["/usr/local/lib/chronik/entrypoint"]
