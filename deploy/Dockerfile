# Builds a minimal image with the nethical binary, its two test suites and the Kubernetes operator.
# Run this from the repository root:
#     docker build -f deploy/Dockerfile -t nethical .
#
# A release replaces the stage `programs` with its own binaries, which use profile-guided optimisation
# (see deploy/release/package).
FROM docker.io/library/node:22-bookworm-slim AS node

FROM docker.io/library/rust:1.95-bookworm AS build
# Node.js is needed to build the web console, which the binary embeds.
COPY --from=node /usr/local /opt/node
ENV PATH=/opt/node/bin:$PATH NETHICAL_REQUIRE_CONSOLE=1 CARGO_PROFILE_RELEASE_STRIP=symbols
WORKDIR /src
COPY . .
RUN cargo build --profile dist --locked --no-default-features
RUN cargo build --release --locked --package nethical-chaos
RUN cargo build --release --locked --package nethical-sim --features probes
RUN cargo build --release --locked --manifest-path deploy/operator/Cargo.toml --target-dir target

FROM scratch AS programs
COPY --from=build /src/target/dist/nethical /src/target/release/nethical-chaos /src/target/release/nethical-sim \
    /src/target/release/nethical-operator /bin/
COPY LICENSE /notices/

# This stage runs on the build machine, so that an image for another processor needs no emulation.
FROM --platform=$BUILDPLATFORM docker.io/library/debian:bookworm-slim AS system
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates
RUN useradd --system --uid 10001 --home-dir /var/lib/nethical --create-home --skel /dev/null nethical
# If this file exists, a new node refuses a data directory that is not on a volume.
RUN touch /etc/nethical-image

FROM docker.io/library/debian:bookworm-slim
# Nodes use the system's CA certificates to connect to object stores, identity providers and
# notification receivers.
COPY --from=system /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=system /etc/passwd /etc/group /etc/nethical-image /etc/
COPY --from=system --chown=nethical:nethical /var/lib/nethical /var/lib/nethical
COPY --from=programs /bin/ /usr/local/bin/
COPY --from=programs /notices/ /usr/share/doc/nethical/
COPY config /usr/share/nethical/config
USER nethical
WORKDIR /var/lib/nethical
# Do not declare a VOLUME. Each container would get a new anonymous volume, which hides a missing --volume.
ENV NETHICAL_NODE_DATA_DIR=/var/lib/nethical
ENTRYPOINT ["nethical"]
CMD ["node"]
