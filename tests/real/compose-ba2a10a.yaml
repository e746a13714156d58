# subjects/tikv/docker-compose.yaml of ba2a10a, without its comments. No real TiKV starts from it.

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
    stop_grace_period: 30s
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
    stop_grace_period: 30s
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
    stop_grace_period: 30s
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
    depends_on: {pd0: {condition: service_healthy}, pd1: {condition: service_healthy}, pd2: {condition: service_healthy}}
    ports:
      - "127.0.0.1:${TIKV_PORT:-20160}:20160"
      - "127.0.0.1:${TIKV_STATUS_PORT:-20180}:20180"
    volumes:
      - tikv0-data:/data
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:20180/status; else wget -q -T 1 -O /dev/null http://localhost:20180/status || wget -q -T 1 -O /dev/null http://127.0.0.1:20180/status; fi"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    mem_limit: ${TIKV_MEMORY:-1536m}
    ulimits:
      nofile: ${TIKV_OPEN_FILES:-100000}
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
    depends_on: {pd0: {condition: service_healthy}, pd1: {condition: service_healthy}, pd2: {condition: service_healthy}}
    volumes:
      - tikv1-data:/data
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:20180/status; else wget -q -T 1 -O /dev/null http://localhost:20180/status || wget -q -T 1 -O /dev/null http://127.0.0.1:20180/status; fi"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    mem_limit: ${TIKV_MEMORY:-1536m}
    ulimits:
      nofile: ${TIKV_OPEN_FILES:-100000}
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
    depends_on: {pd0: {condition: service_healthy}, pd1: {condition: service_healthy}, pd2: {condition: service_healthy}}
    volumes:
      - tikv2-data:/data
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy all_proxy ALL_PROXY; if command -v curl >/dev/null; then curl -fsS -m 2 -o /dev/null http://localhost:20180/status; else wget -q -T 1 -O /dev/null http://localhost:20180/status || wget -q -T 1 -O /dev/null http://127.0.0.1:20180/status; fi"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    mem_limit: ${TIKV_MEMORY:-1536m}
    ulimits:
      nofile: ${TIKV_OPEN_FILES:-100000}
    stop_grace_period: 20s
    restart: on-failure

volumes:
  pd0-data:
  pd1-data:
  pd2-data:
  tikv0-data:
  tikv1-data:
  tikv2-data:
