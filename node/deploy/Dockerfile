# From the repository's root: docker build -f node/deploy/Dockerfile --build-arg KLAMM_COMMIT=$(git rev-parse --short HEAD) -t klamm .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# For `klamm --version`, because the build context has no .git.
ARG KLAMM_COMMIT
RUN cargo build --profile dist --locked --bin klamm

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates libssl3 && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 1000 --user-group klamm \
    && install -d -o klamm -g root -m 775 /var/lib/kafka/data
COPY --from=build /src/target/dist/klamm /usr/local/bin/klamm
# Testcontainers starts the node through this script of the apache/kafka image.
COPY node/deploy/run /etc/kafka/docker/run
# Numeric, so that Kubernetes can verify that it is not root.
USER 1000
VOLUME /var/lib/kafka/data
EXPOSE 9092
CMD ["klamm", "container"]
