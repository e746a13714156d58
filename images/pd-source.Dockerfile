# A real PD, built from its Go module. Container arguments are passed as server flags.
FROM drillyard/base:local
COPY run-server pd-server /
# Fail the build early if PD was linked on a newer Linux and cannot run in this image.
RUN ["/pd-server", "--version"]
WORKDIR /
LABEL drillyard.kind="real"
ENTRYPOINT ["/run-server", "/pd-server"]
