# The image for a registry, for amd64 and arm64 (arm64 is not tested):
#
#   docker buildx build --platform linux/amd64,linux/arm64 --file charts/image/Dockerfile --tag registry.example.com/flotilla:0.5.0 --push .
#
# `make image-tar` builds the same image for this machine without a container engine.

FROM rust:1.100-trixie AS build
RUN apt-get update && apt-get install -y --no-install-recommends libclang-dev && rm -rf /var/lib/apt/lists/*
# Use this image's compiler instead of downloading the components that rust-toolchain.toml lists.
ENV RUSTUP_TOOLCHAIN=1.100.1
WORKDIR /source
COPY . .
# Platforms build at the same time, and would overwrite each other's files in a shared cache.
ARG TARGETPLATFORM
RUN --mount=type=cache,id=flotilla-registry-$TARGETPLATFORM,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=flotilla-target-$TARGETPLATFORM,target=/source/target,sharing=locked \
    cargo build --release --locked --package flotilla-broker --bin flotilla \
    && strip --strip-debug -o /flotilla target/release/flotilla \
    && install --directory --owner=10001 --group=0 --mode=771 /data/flotilla

# glibc, GCC's libraries and nothing else: no shell, no package manager.
FROM gcr.io/distroless/cc-debian13
COPY --from=build /flotilla /usr/local/bin/flotilla
# Any user id can enter the working directory, and can write to it in group 0, in which OpenShift runs containers.
COPY --from=build /data/ /var/lib/
WORKDIR /var/lib/flotilla
USER 10001:10001
# Makes glibc return RocksDB's freed buffers to the system: see docs/sizing.md.
ENV MALLOC_MMAP_THRESHOLD_=131072
EXPOSE 8081 9876 9878 9880 10909 10911 10912
ENTRYPOINT ["/usr/local/bin/flotilla"]
