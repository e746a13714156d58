# A TiKV cluster of 3 PD and 3 TiKV. Printed by `drillyard render compose`; a test holds the two together.
# It needs Docker Compose 2.23.1 or newer, and no other file.
#
#   docker compose -f subjects/tikv/docker-compose.yaml up -d --wait
#   curl http://localhost:2379/pd/api/v1/health
#   curl -s http://localhost:2379/pd/api/v1/stores | grep -c '"state_name": "Up"'      # prints 3
#   docker compose -f subjects/tikv/docker-compose.yaml down          # add --volumes to delete the data too
#
# Images. The default is a release that is built for ARM64 and AMD64. Another one: PD_IMAGE and TIKV_IMAGE. The older
# ARM64 images pingcap/pd-arm64:v6.0.0 and pingcap/tikv-arm64:v6.0.0 (they end there and have no `latest`):
#
#   docker compose -f subjects/tikv/docker-compose.yaml --env-file subjects/tikv/arm64.env up -d
#
# Ports. Only the first PD and the first TiKV are published, on loopback. A second project beside the first one:
#
#   export PD_PORT=12379 TIKV_PORT=30160 TIKV_STATUS_PORT=30180
#   docker compose -p second -f subjects/tikv/docker-compose.yaml up -d
#
# Memory. PD_MEMORY and TIKV_MEMORY are limits, 6 GiB in all. A TiKV gives 45 % of its limit to its block cache.
#
# Settings are at the end of the file. Without them a TiKV demands 123,880 open files, fills 1 % of the disk with a
# placeholder, and (8.5.5) waits 20 s at `down` for another store to take its leaders.
#
# Open files. TIKV_OPEN_FILES is the limit of a TiKV. It must be at least 1000 + 2 x rocksdb.max-open-files +
# raftdb.max-open-files, and at most the hard limit of the Docker daemon.
#
# Health checks run every 2 s, because no TiKV is started before all PD have passed one. (`start_interval` would be
# better, but older daemons refuse it.) They take curl or wget, whichever the image has, and ask 127.0.0.1 too:
# BusyBox's wget tries one address only, which may be ::1. A PD passes when it knows a leader. A TiKV passes when it
# answers and PD has listed it as Up since its start, which takes 10 s. `drillyard verify` checks the whole cluster.

services:
  pd0:
    image: ${PD_IMAGE:-pingcap/pd:v8.5.5}
    command: >
      --name=pd0
      --data-dir=/data
      --client-urls=http://0.0.0.0:2379
      --advertise-client-urls=http://pd0:2379
      --peer-urls=http://0.0.0.0:2380
      --advertise-peer-urls=http://pd0:2380
      --initial-cluster=pd0=http://pd0:2380,pd1=http://pd1:2380,pd2=http://pd2:2380
    ports:
      - "127.0.0.1:${PD_PORT:-2379}:2379"
    volumes:
      - pd0-data:/data
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:2379/pd/api/v1/health; else wget -q -T 1 -O /dev/null http://localhost:2379/pd/api/v1/health || wget -q -T 1 -O /dev/null http://127.0.0.1:2379/pd/api/v1/health; fi"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    mem_limit: ${PD_MEMORY:-512m}
    stop_grace_period: 50s
    restart: on-failure

  pd1:
    image: ${PD_IMAGE:-pingcap/pd:v8.5.5}
    command: >
      --name=pd1
      --data-dir=/data
      --client-urls=http://0.0.0.0:2379
      --advertise-client-urls=http://pd1:2379
      --peer-urls=http://0.0.0.0:2380
      --advertise-peer-urls=http://pd1:2380
      --initial-cluster=pd0=http://pd0:2380,pd1=http://pd1:2380,pd2=http://pd2:2380
    volumes:
      - pd1-data:/data
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:2379/pd/api/v1/health; else wget -q -T 1 -O /dev/null http://localhost:2379/pd/api/v1/health || wget -q -T 1 -O /dev/null http://127.0.0.1:2379/pd/api/v1/health; fi"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    mem_limit: ${PD_MEMORY:-512m}
    stop_grace_period: 50s
    restart: on-failure

  pd2:
    image: ${PD_IMAGE:-pingcap/pd:v8.5.5}
    command: >
      --name=pd2
      --data-dir=/data
      --client-urls=http://0.0.0.0:2379
      --advertise-client-urls=http://pd2:2379
      --peer-urls=http://0.0.0.0:2380
      --advertise-peer-urls=http://pd2:2380
      --initial-cluster=pd0=http://pd0:2380,pd1=http://pd1:2380,pd2=http://pd2:2380
    volumes:
      - pd2-data:/data
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:2379/pd/api/v1/health; else wget -q -T 1 -O /dev/null http://localhost:2379/pd/api/v1/health || wget -q -T 1 -O /dev/null http://127.0.0.1:2379/pd/api/v1/health; fi"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    mem_limit: ${PD_MEMORY:-512m}
    stop_grace_period: 50s
    restart: on-failure

  tikv0:
    image: ${TIKV_IMAGE:-pingcap/tikv:v8.5.5}
    command: >
      --addr=0.0.0.0:20160
      --advertise-addr=tikv0:20160
      --status-addr=0.0.0.0:20180
      --advertise-status-addr=tikv0:20180
      --data-dir=/data
      --pd=pd0:2379,pd1:2379,pd2:2379
      --config=/etc/drillyard/config.toml
    depends_on: {pd0: {condition: service_healthy}, pd1: {condition: service_healthy}, pd2: {condition: service_healthy}}
    ports:
      - "127.0.0.1:${TIKV_PORT:-20160}:20160"
      - "127.0.0.1:${TIKV_STATUS_PORT:-20180}:20180"
    volumes:
      - tikv0-data:/data
    configs:
      - source: tikv0-config
        target: /etc/drillyard/config.toml
    healthcheck:
      test:
        - CMD-SHELL
        - |
          unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:20180/status; else wget -q -T 1 -O /dev/null http://localhost:20180/status || wget -q -T 1 -O /dev/null http://127.0.0.1:20180/status; fi || exit 1
          [ -e /dev/shm/store-was-up ] && exit 0
          if command -v curl >/dev/null; then get='curl -fsS -m 1'; else get='wget -q -T 1 -O -'; fi
          for pd in pd0:2379 pd1:2379 pd2:2379; do
            stores=$$($$get http://$$pd/pd/api/v1/stores) && break
          done
          echo "$$stores" | grep -E '"(address|state_name|uptime)":' | tr -d ' ",' | tr '\n' ' ' |
            grep -qF 'address:tikv0:20160 state_name:Up uptime:' || { echo 'PD does not list this store as Up'; exit 1; }
          touch /dev/shm/store-was-up || true
      interval: 2s
      timeout: 15s
      retries: 10
      start_period: 30s
    mem_limit: ${TIKV_MEMORY:-1536m}
    ulimits:
      nofile: ${TIKV_OPEN_FILES:-4096}
    stop_grace_period: 20s
    restart: on-failure

  tikv1:
    image: ${TIKV_IMAGE:-pingcap/tikv:v8.5.5}
    command: >
      --addr=0.0.0.0:20160
      --advertise-addr=tikv1:20160
      --status-addr=0.0.0.0:20180
      --advertise-status-addr=tikv1:20180
      --data-dir=/data
      --pd=pd0:2379,pd1:2379,pd2:2379
      --config=/etc/drillyard/config.toml
    depends_on: {pd0: {condition: service_healthy}, pd1: {condition: service_healthy}, pd2: {condition: service_healthy}}
    volumes:
      - tikv1-data:/data
    configs:
      - source: tikv1-config
        target: /etc/drillyard/config.toml
    healthcheck:
      test:
        - CMD-SHELL
        - |
          unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:20180/status; else wget -q -T 1 -O /dev/null http://localhost:20180/status || wget -q -T 1 -O /dev/null http://127.0.0.1:20180/status; fi || exit 1
          [ -e /dev/shm/store-was-up ] && exit 0
          if command -v curl >/dev/null; then get='curl -fsS -m 1'; else get='wget -q -T 1 -O -'; fi
          for pd in pd0:2379 pd1:2379 pd2:2379; do
            stores=$$($$get http://$$pd/pd/api/v1/stores) && break
          done
          echo "$$stores" | grep -E '"(address|state_name|uptime)":' | tr -d ' ",' | tr '\n' ' ' |
            grep -qF 'address:tikv1:20160 state_name:Up uptime:' || { echo 'PD does not list this store as Up'; exit 1; }
          touch /dev/shm/store-was-up || true
      interval: 2s
      timeout: 15s
      retries: 10
      start_period: 30s
    mem_limit: ${TIKV_MEMORY:-1536m}
    ulimits:
      nofile: ${TIKV_OPEN_FILES:-4096}
    stop_grace_period: 20s
    restart: on-failure

  tikv2:
    image: ${TIKV_IMAGE:-pingcap/tikv:v8.5.5}
    command: >
      --addr=0.0.0.0:20160
      --advertise-addr=tikv2:20160
      --status-addr=0.0.0.0:20180
      --advertise-status-addr=tikv2:20180
      --data-dir=/data
      --pd=pd0:2379,pd1:2379,pd2:2379
      --config=/etc/drillyard/config.toml
    depends_on: {pd0: {condition: service_healthy}, pd1: {condition: service_healthy}, pd2: {condition: service_healthy}}
    volumes:
      - tikv2-data:/data
    configs:
      - source: tikv2-config
        target: /etc/drillyard/config.toml
    healthcheck:
      test:
        - CMD-SHELL
        - |
          unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:20180/status; else wget -q -T 1 -O /dev/null http://localhost:20180/status || wget -q -T 1 -O /dev/null http://127.0.0.1:20180/status; fi || exit 1
          [ -e /dev/shm/store-was-up ] && exit 0
          if command -v curl >/dev/null; then get='curl -fsS -m 1'; else get='wget -q -T 1 -O -'; fi
          for pd in pd0:2379 pd1:2379 pd2:2379; do
            stores=$$($$get http://$$pd/pd/api/v1/stores) && break
          done
          echo "$$stores" | grep -E '"(address|state_name|uptime)":' | tr -d ' ",' | tr '\n' ' ' |
            grep -qF 'address:tikv2:20160 state_name:Up uptime:' || { echo 'PD does not list this store as Up'; exit 1; }
          touch /dev/shm/store-was-up || true
      interval: 2s
      timeout: 15s
      retries: 10
      start_period: 30s
    mem_limit: ${TIKV_MEMORY:-1536m}
    ulimits:
      nofile: ${TIKV_OPEN_FILES:-4096}
    stop_grace_period: 20s
    restart: on-failure

volumes:
  pd0-data:
  pd1-data:
  pd2-data:
  tikv0-data:
  tikv1-data:
  tikv2-data:

configs:
  tikv0-config:
    content: |
      [raftdb]
      max-open-files = 256

      [rocksdb]
      max-open-files = 256

      [server]
      graceful-shutdown-timeout = "0s"

      [storage]
      reserve-space = "0MB"
  tikv1-config:
    content: |
      [raftdb]
      max-open-files = 256

      [rocksdb]
      max-open-files = 256

      [server]
      graceful-shutdown-timeout = "0s"

      [storage]
      reserve-space = "0MB"
  tikv2-config:
    content: |
      [raftdb]
      max-open-files = 256

      [rocksdb]
      max-open-files = 256

      [server]
      graceful-shutdown-timeout = "0s"

      [storage]
      reserve-space = "0MB"
