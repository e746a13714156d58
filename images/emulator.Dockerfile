# Images for the emulated PD and TiKV, with one build target each. Container arguments are passed as server flags.
FROM drillyard/base:local AS files
ENV PYTHONPATH=/drillyard/src:/drillyard/lib PYTHONDONTWRITEBYTECODE=1
# Precompile with the image's own Python. The sources never change, so the bytecode needs no validation at import.
COPY lib /drillyard/lib
RUN python3 -m compileall -q -j 0 --invalidation-mode unchecked-hash /drillyard/lib
COPY src /drillyard/src
RUN python3 -m compileall -q -j 0 --invalidation-mode unchecked-hash /drillyard/src
# Fail the build early if the packages were built for the wrong platform.
RUN ["python3", "-P", "-c", "import drillyard.emulator.pd.server, drillyard.emulator.tikv.strict"]
COPY run-server /
# Provide the servers at the same paths as the official images.
RUN printf '#!/bin/sh\nexec python3 -P -m drillyard.emulator.pd.server "$@"\n' >/pd-server \
    && printf '#!/bin/sh\nexec python3 -P -m drillyard.emulator.tikv.strict "$@"\n' >/tikv-server \
    && chmod +x /pd-server /tikv-server
WORKDIR /
LABEL drillyard.kind="emulated"

FROM files AS tikv-emulator
ENTRYPOINT ["/run-server", "python3", "-P", "-m", "drillyard.emulator.tikv.strict"]

FROM files AS pd-emulator
ENTRYPOINT ["/run-server", "python3", "-P", "-m", "drillyard.emulator.pd.server"]
