# A drop-in replacement for the redis:7-alpine image, for amd64 and arm64. Build it with `docker build --tag steadfast .`.
# With `--platform`, it cross-compiles for the other architecture, and needs no emulator.

# Only BuildKit sets the platform arguments. The legacy builder builds for its own architecture.
FROM --platform=${BUILDPLATFORM:-linux} rust:1.100-slim-bookworm AS build
ARG TARGETARCH
# glibc becomes part of the binary, so it must have the latest fixes. The cross compiler's own copy gets none.
RUN apt-get update && apt-get install --yes --no-install-recommends busybox-static ca-certificates libc6-dev \
 && busybox --list > /applets \
 && echo ${TARGETARCH:-$(uname -m)} | sed 's/amd64/x86_64/; s/arm64/aarch64/' > /cpu \
 && if [ $(cat /cpu) != $(uname -m) ]; then \
      dpkg --add-architecture $TARGETARCH && apt-get update \
      && apt-get install --yes --no-install-recommends gcc-$(tr _ - < /cpu)-linux-gnu busybox-static:$TARGETARCH libc6-dev:$TARGETARCH \
      && mkdir /.cargo && echo "target.$(cat /cpu)-unknown-linux-gnu.linker = '$(cat /cpu)-linux-gnu-gcc'" > /.cargo/config.toml \
      && rustup target add $(cat /cpu)-unknown-linux-gnu; fi
ENV CARGO_TARGET_DIR=/src/target

# Build the dependencies in their own layer, with empty sources for our packages.
WORKDIR /dependencies
COPY .cargo/config.toml .cargo/
COPY Cargo.toml Cargo.lock ./
COPY core/Cargo.toml core/
COPY core/base/Cargo.toml core/base/
COPY core/generate/Cargo.toml core/generate/
COPY core/lua/Cargo.toml core/lua/
COPY replication/Cargo.toml replication/
COPY replication/protobuf-build replication/protobuf-build
COPY server/Cargo.toml server/
COPY server/bench/Cargo.toml server/bench/
COPY server/cli/Cargo.toml server/cli/
COPY server/console/Cargo.toml server/console/
COPY server/ops/Cargo.toml server/ops/
COPY server/status/Cargo.toml server/status/
COPY server/tools/Cargo.toml server/tools/
COPY sim/Cargo.toml sim/
COPY fuzz/Cargo.toml fuzz/
COPY fuzz/cost/Cargo.toml fuzz/cost/
COPY .ci/style/Cargo.toml .ci/style/
RUN for package in core core/* replication server server/* sim fuzz fuzz/* .ci/style; do \
      if [ -d $package ]; then mkdir $package/src && touch $package/src/lib.rs; fi; done \
 && echo 'fn main() {}' | tee server/cli/src/main.rs > sim/src/main.rs \
 && cargo static -p steadfast --target $(cat /cpu)-unknown-linux-gnu

WORKDIR /src
COPY Cargo.toml Cargo.lock LICENSE ./
COPY .cargo .cargo
COPY .ci/style .ci/style
COPY core core
COPY fuzz fuzz
COPY replication replication
COPY server server
COPY sim sim
# The real sources must be newer than the empty ones, or cargo would not compile them. A release is optimized with the profile that
# .ci/profile has recorded.
RUN find core replication/src server -name '*.rs' -exec touch {} + \
 && if [ -f .cargo/release.profdata ]; then export CARGO_BUILD_RUSTFLAGS=-Cprofile-use=/src/.cargo/release.profdata; fi \
 && cargo static -p steadfast --target $(cat /cpu)-unknown-linux-gnu

# The image contains the executable under five names, BusyBox (for `sh -c` in commands, `grep` in health checks and `docker exec`), the CA
# certificates for `redis-cli --tls`, and the users of the official image. For backtraces, the executable keeps the names of the node's
# own functions. The other symbols would take 7 MB. In a symbol, the name of a crate or module follows its length, as in `4core`.
RUN mkdir -p image/bin image/etc/ssl/certs image/tmp image/usr/local/bin volume/data \
 && chmod 1777 image/tmp && chmod 777 volume/data \
 && $(cat /cpu)-linux-gnu-strip --wildcard --keep-symbol '*steadfast*' --keep-symbol '*raft*' --keep-symbol '!*_4core*' \
      --keep-symbol '!*_5alloc*' --keep-symbol '!*_3std*' --keep-symbol '!*_5tokio7runtime*' \
      --keep-symbol '!*steadfast_console*' --keep-symbol '!*steadfast_tools*' \
      --keep-symbol '!*steadfast_status*' --keep-symbol '!*__CALLSITE*' --keep-symbol '!*steadfast_server*redis_format*' \
      --keep-symbol '!*steadfast_ops*' --keep-symbol '!*steadfast_server*config*' --keep-symbol '!*steadfast_server*info*' \
      -o image/usr/local/bin/steadfast target/*/dist/steadfast \
 && for name in redis-server redis-cli valkey-server valkey-cli; do ln -s steadfast image/usr/local/bin/$name; done \
 && printf '%s\n' '#!/bin/sh' 'exec steadfast container "$@"' > image/usr/local/bin/docker-entrypoint.sh \
 && chmod 755 image/usr/local/bin/docker-entrypoint.sh \
 && cp /bin/busybox image/bin/ \
 && for tool in $(cat /applets); do [ $tool = busybox ] || ln -s busybox image/bin/$tool; done \
 && cp LICENSE image/ \
 && cp /etc/ssl/certs/ca-certificates.crt image/etc/ssl/certs/ \
 && printf '%s\n' root:x:0:0:root:/tmp:/bin/sh redis:x:999:1000:redis:/tmp:/bin/sh > image/etc/passwd \
 && printf '%s\n' root:x:0: redis:x:1000: > image/etc/group

FROM scratch AS image
COPY --from=build /src/image /
# Any `user:` can write to a new volume. The node's files are private, and so is the directory if it belongs to the node.
COPY --from=build --chown=999:1000 /src/volume /
ENV PATH=/usr/local/bin:/bin
# Like the official image, listen on all addresses and rely on the container network instead of protected mode.
ENV STEADFAST_SETTINGS="--bind * -::* --protected-mode no --dir /data"
# A server that starts as root takes over its data directory, and continues as user 999:1000.
ENV STEADFAST_DROP_ROOT=yes
WORKDIR /data
VOLUME /data
EXPOSE 6379
STOPSIGNAL SIGTERM
ENTRYPOINT ["steadfast", "container"]
CMD ["redis-server"]
