# The images of one member; `make docker-build` builds all three targets. The build needs Docker's BuildKit (its default)
# or buildah, and no protoc. Each image holds the C library, the program under its six names, and an empty /data that
# belongs to an unprivileged user; it has no shell. tools/package/run makes the same images from the static program.
#
# There is no HEALTHCHECK here: which port to ask depends on how the member is started. The compose files ask
# `kvorum status --only`, the Kubernetes manifests /livez and /readyz.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# The final image has the same C library (Debian 12). Symbol names stay in the binary, for backtraces.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    # Cargo compares times: without this, a cached target of another commit may count as newer.
    find crates console -type f -exec touch {} + \
    && cargo build --profile dist --locked --package kvorum \
    && objcopy --strip-debug target/dist/kvorum /kvorum \
    && tools/package/image-files /kvorum /out

FROM gcr.io/distroless/cc-debian12:nonroot AS files
COPY --from=build /out/usr/local/bin/ /usr/local/bin/
COPY --from=build /out/app/ /app/
# A new volume mounted here takes over the owner.
COPY --from=build --chown=65532:65532 /out/data /data
COPY --from=build /out/tmp/ /tmp/

FROM files AS kvorum
USER 65532:65532
WORKDIR /data
VOLUME ["/data"]
# Clients, peers.
EXPOSE 2379 2380
ENTRYPOINT ["/usr/local/bin/kvorum"]

# Stands in for etcd's image in kubeadm's manifest. kubeadm's keys and data belong to root.
FROM files AS etcd
# hadolint ignore=DL3002
USER 0:0
WORKDIR /
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]

# The last target, so that a build without --target gives the image that existing manifests expect.
FROM files AS raft-kv-store
USER 65532:65532
WORKDIR /data
VOLUME ["/data"]
# gRPC, HTTP, metrics.
EXPOSE 8080 9090 9091
ENTRYPOINT ["/usr/local/bin/raft-kv-store"]
