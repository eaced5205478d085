# gemel in a container, to try it out. Build from the top of the repository:
#   docker build -f deploy/containers/Dockerfile -t gemel .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
# For `--version`: --build-arg GEMEL_COMMIT=$(git rev-parse --short=12 HEAD)
ARG GEMEL_COMMIT
RUN scripts/build-release.sh

FROM debian:bookworm-slim
COPY --from=build /source/target/release/gemel /source/target/release/gemeld /source/target/release/gemel-witness /usr/bin/
# A machine waits here until `gemel cluster init` or `join` has said what it is.
CMD ["sh", "-c", "\
    until [ -f /etc/gemel/gemeld.toml ] || [ -f /etc/gemel/witness.toml ]; do sleep 1; done; \
    if [ -f /etc/gemel/witness.toml ]; then exec gemel-witness; fi; \
    [ -f /disks/formatted ] || { gemeld format && touch /disks/formatted; } || exit 1; \
    exec gemeld"]
