# Two images without a shell: `server`, the default, and `--target tools`. See docs/operating/deployment.md.
# `--build-context programs=DIR` takes what `deploy/build DIR` has made, instead of building it here.

FROM rust:1.100-bookworm AS build
ARG KV_COMMIT=unknown
COPY . /source
RUN /source/deploy/build /programs

FROM scratch AS programs
COPY --from=build /programs /

FROM scratch AS base
COPY --from=programs /libraries /
COPY --from=programs --chown=10001:10001 /empty /data
COPY --from=programs /bin/kv /usr/bin/
ENV PATH=/usr/bin
USER 10001:10001
WORKDIR /data

FROM base AS tools
COPY --from=programs /bin/kv-check /bin/kv-sim /usr/bin/
CMD ["kv", "--help"]

FROM base AS server
COPY --from=programs /bin/kv-node /usr/bin/
ENV KV_NODE_DATA_DIR=/data/node KV_NODE_LISTEN=0.0.0.0:7101 KV_NODE_ADMIN=0.0.0.0:7100
VOLUME /data
EXPOSE 7100 7101
HEALTHCHECK --interval=5s CMD ["kv-node", "health", "--exclude", "has_disk_space"]
ENTRYPOINT ["kv-node"]
CMD ["start"]
