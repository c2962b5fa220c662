# From the repository's root: docker build -f sim/deploy/Dockerfile --build-arg KLAMM_COMMIT=$(git rev-parse --short HEAD) -t klamm-sim .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
ARG KLAMM_COMMIT
RUN cargo sim --version

FROM debian:bookworm-slim
COPY --from=build /src/target/sim/sim/klamm-sim /usr/local/bin/klamm-sim
USER 1000
ENTRYPOINT ["klamm-sim"]
