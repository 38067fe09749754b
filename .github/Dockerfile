# A copy of the checkout, and what .ci/run and .ci/night expect on their machine. They install the rest.
FROM python:3.14-bookworm
COPY --from=golang:1.27-bookworm /usr/local/go /usr/local/go
COPY --from=node:26-bookworm /usr/local /usr/local
COPY --from=mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
ENV PATH=$PATH:/usr/local/go/bin:/root/go/bin PYTHONUNBUFFERED=1

# apt's lists stay in the image, because lockstep downloads packages.
RUN apt-get -qq update && DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends \
    gdb iproute2 kmod openssh-client procps python3

# Overlays are mounted from these folders, so they must not be on an overlay themselves.
VOLUME /var/lib/docker /tmp /root/.cache

# Root owns the copy. git would refuse a mounted checkout, which belongs to the runner's user.
WORKDIR /src/sunder
COPY . .
