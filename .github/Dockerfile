# A copy of the checkout, and what .ci/run and .ci/night expect on their machine. They install the rest.
# tests/ci/test_image.py compares it with the programs that the scripts and the tests call.
FROM python:3.14-bookworm
COPY --from=golang:1.27-bookworm /usr/local/go /usr/local/go
COPY --from=node:26-bookworm /usr/local /usr/local
COPY --from=rust:1.100-bookworm /usr/local/cargo /usr/local/cargo
COPY --from=rust:1.100-bookworm /usr/local/rustup /usr/local/rustup
COPY --from=maven:3.10-eclipse-temurin-25 /opt/java/openjdk /opt/java/openjdk
COPY --from=maven:3.10-eclipse-temurin-25 /usr/share/maven /usr/share/maven
COPY --from=mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
ENV CARGO_HOME=/usr/local/cargo RUSTUP_HOME=/usr/local/rustup JAVA_HOME=/opt/java/openjdk PYTHONUNBUFFERED=1
ENV PATH=$JAVA_HOME/bin:$PATH:/usr/local/go/bin:/root/go/bin:$CARGO_HOME/bin:/usr/share/maven/bin

# apt's lists stay in the image, because lockstep downloads packages.
RUN apt-get -qq update && DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends \
    gdb iproute2 kmod openssh-client procps python3

# If one of these images moves its files, the build fails at once, and not some part hours later.
RUN go version && node --version && cargo --version && java --version && mvn --version && micromamba --version

# Overlays are mounted from these folders, so they must not be on an overlay themselves.
VOLUME /var/lib/docker /tmp /root/.cache

# Root owns the copy. git would refuse a mounted checkout, which belongs to the runner's user.
WORKDIR /src/sunder
COPY . .
