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
ARG BUILD_BASE=rust:1.100-slim-bookworm

# The workspace with empty sources. It changes only with the manifests, so the layer that compiles the dependencies stays
# cached. A cache mount would need BuildKit, which docker-compose 1 does not use.
FROM ${BUILD_BASE} AS manifests
WORKDIR /source
COPY . .
RUN rm -rf docker target \
    && find crates/chronik-* -type f ! -name Cargo.toml \
           ! -regex 'crates/[^/]*/\(build\|src/lib\|src/main\|src/bin/.*\|benches/.*\)\.rs' -delete \
    && find crates -type d -empty -delete \
    && for file in $(find crates/chronik-* -name '*.rs'); do echo '#![allow(warnings)] fn main() {}' >"$file"; done

FROM ${BUILD_BASE} AS build
ARG BINARY=
# The Cargo profile. `dist` adds link-time optimization, and takes about twice as long.
ARG PROFILE=release
WORKDIR /source
COPY --from=manifests /source .
RUN [ -n "$BINARY" ] || cargo build --profile "$PROFILE" --locked --bin chronik-server
# The commit that --version names; .git is not in the build context.
ARG SOURCE_COMMIT=
COPY . .
# Cargo compares modification times, and the real sources may be older than the build of the empty ones.
RUN mkdir -p /out \
    && if [ -n "$BINARY" ]; then \
           cp "$BINARY" /out/chronik-server; \
       else \
           find crates/chronik-* -type f -exec touch {} + \
           && cargo build --profile "$PROFILE" --locked --bin chronik-server \
           && cp "target/$PROFILE/chronik-server" /out/; \
       fi \
    && chmod 755 /out/chronik-server

FROM ${BASE}
ARG BASE
# CA certificates, Kerberos, and the programs that health checks for Kafka's images use. With your own BASE, the build
# also succeeds without a package mirror; that base should then contain these packages.
RUN packages="ca-certificates curl libgssapi-krb5-2 netcat-openbsd procps"; \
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
