# Builds the base image from an existing Debian bookworm image. images/debian-root is the alternative without a
# registry.
ARG BASE_IMAGE
FROM ${BASE_IMAGE}
# Skip apt if all the tools are already installed, so that the build works offline.
RUN command -v python3 && command -v curl && command -v ip && command -v iptables || { \
      apt-get update \
      && apt-get install -y --no-install-recommends python3 curl ca-certificates iproute2 iptables \
      && rm -rf /var/lib/apt/lists/* /var/cache/apt/* /usr/share/doc/* /usr/share/man/*; \
    }
WORKDIR /
ENTRYPOINT []
CMD ["/bin/sh"]
