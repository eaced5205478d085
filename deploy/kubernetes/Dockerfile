# The image of gemel-csi. From the top of the sources:
#   docker build -f deploy/kubernetes/Dockerfile -t gemel-csi .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
# For `--version`: --build-arg GEMEL_COMMIT=$(git rev-parse --short=12 HEAD)
ARG GEMEL_COMMIT
RUN cargo build --release --locked -p gemel-csi && strip target/release/gemel-csi

# Newer tools would create file systems that the kernels of older nodes cannot mount.
FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends e2fsprogs mount xfsprogs && rm -rf /var/lib/apt/lists/*
COPY --from=build /source/target/release/gemel-csi /usr/bin/
ENTRYPOINT ["/usr/bin/gemel-csi"]
