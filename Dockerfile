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
RUN groupadd --gid 10001 chronik \
    && useradd --uid 10001 --gid chronik --no-create-home --home-dir /var/lib/chronik --shell /usr/sbin/nologin chronik \
    && install -d -o chronik -g chronik /var/lib/chronik
COPY --from=build /out/chronik-server /usr/local/bin/chronik-server
# The CLI, for example: docker exec NODE chronik status
RUN ln -s chronik-server /usr/local/bin/chronik
USER chronik
# A new volume inherits the directory's owner, so the chronik user can write to it.
VOLUME /var/lib/chronik
WORKDIR /var/lib/chronik
ENV CHRONIK_DATA_DIR=/var/lib/chronik CHRONIK_HTTP_PORT=9644
# Kafka, Raft and HTTP (health checks, metrics and console).
EXPOSE 9092 9093 9644
HEALTHCHECK --interval=5s --timeout=15s --start-period=60s --retries=3 CMD ["chronik-server", "health"]
ENTRYPOINT ["chronik-server"]
