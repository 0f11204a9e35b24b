# Builds a minimal image with the nethical binary, its two test suites and the Kubernetes operator.
# Run this from the repository root:
#     docker build -f deploy/Dockerfile -t nethical .
FROM node:22-bookworm-slim AS node

FROM rust:1.95-bookworm AS build
# Node.js is needed to build the web console, which the binary embeds.
COPY --from=node /usr/local /opt/node
ENV PATH=/opt/node/bin:$PATH NETHICAL_REQUIRE_CONSOLE=1
WORKDIR /src
COPY . .
# Generate the command reference, which the binary also embeds.
RUN cargo run --locked --package nethical-node --example commands
RUN cargo build --profile dist --locked --no-default-features && strip target/dist/nethical
RUN cargo build --profile dist --locked --package nethical-chaos && strip target/dist/nethical-chaos
RUN cargo build --profile dist --locked --package nethical-sim --features probes && strip target/dist/nethical-sim
RUN cargo install --locked --path deploy/operator --root /opt/operator && strip /opt/operator/bin/nethical-operator

FROM debian:bookworm-slim
# Nodes use the system's CA certificates to connect to object stores, identity providers and
# notification receivers.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
RUN useradd --system --uid 10001 --home-dir /var/lib/nethical --create-home nethical
COPY --from=build /src/target/dist/nethical /src/target/dist/nethical-chaos /src/target/dist/nethical-sim /usr/local/bin/
COPY --from=build /opt/operator/bin/nethical-operator /usr/local/bin/nethical-operator
COPY config /usr/share/nethical/config
USER nethical
WORKDIR /var/lib/nethical
VOLUME /var/lib/nethical
ENV NETHICAL_NODE_DATA_DIR=/var/lib/nethical
ENTRYPOINT ["nethical"]
CMD ["node"]
