# The image of one member: `make docker-build` makes raft-kv-store:latest. The build needs Docker's BuildKit (its
# default) or buildah, and no protoc. The final image holds the C library, the program under its five names, and an
# empty /data that belongs to an unprivileged user; it has no shell.
#
# There is no HEALTHCHECK here: which port to ask depends on how the member is started. The compose files ask
# `kvorum status --only`, the Kubernetes manifests /livez and /readyz.

FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
# The final image has the same C library (Debian 12). Symbol names stay in the binary, for backtraces.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    # Cargo compares times: without this, a cached target of another commit may count as newer.
    find crates proto -type f -exec touch {} + \
    && cargo build --release --locked --package kvorum \
    && mkdir -p /out/bin /out/app /out/data /out/tmp \
    && objcopy --strip-debug target/release/kvorum /out/bin/kvorum \
    && ln -s kvorum /out/bin/raft-kv-store \
    && ln -s kvorum /out/bin/raft-kv \
    && ln -s kvorum /out/bin/etcd \
    && ln -s kvorum /out/bin/etcdctl \
    && ln -s kvorum /out/bin/etcdutl \
    && ln -s /data /out/tmp/raft-data \
    && ln -s /usr/local/bin/kvorum /out/app/raft-kv-store

FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /out/bin/ /usr/local/bin/
# Where manifests written for the replaced store look for it.
COPY --from=build /out/app/ /app/
# A new volume mounted here takes over the owner.
COPY --from=build --chown=65532:65532 /out/data /data
# The default directory of the replaced store leads into the volume.
COPY --from=build /out/tmp/ /tmp/
USER 65532:65532
WORKDIR /data
VOLUME ["/data"]
# gRPC, HTTP, metrics.
EXPOSE 8080 9090 9091
ENTRYPOINT ["/usr/local/bin/raft-kv-store"]
