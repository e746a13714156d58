# Prometheus and Grafana beside the cluster of docker-compose.yaml:
#
#   docker compose -f subjects/tikv/docker-compose.yaml -f subjects/tikv/monitoring.yaml up -d --wait
#
# Then http://localhost:3000 shows the dashboard, without a login, and http://localhost:9090 is Prometheus. Both are
# published on loopback only. Other ports: GRAFANA_PORT and PROMETHEUS_PORT; other images: GRAFANA_IMAGE and
# PROMETHEUS_IMAGE. What the two read is in monitoring/, which `./yard docs pages` writes.

services:
  prometheus:
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.13.5}
    ports:
      - "127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"
    volumes:
      - ./monitoring/prometheus:/etc/prometheus:ro
      - prometheus-data:/prometheus
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy; wget -q -T 2 -O /dev/null http://127.0.0.1:9090/-/healthy"]
      interval: 2s
      timeout: 3s
      retries: 10
      start_period: 30s
    restart: on-failure

  grafana:
    image: ${GRAFANA_IMAGE:-grafana/grafana:13.2.4}
    environment:
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/provisioning/dashboards/drillyard-cluster.json
      NO_PROXY: prometheus
    ports:
      - "127.0.0.1:${GRAFANA_PORT:-3000}:3000"
    volumes:
      - ./monitoring/grafana:/etc/grafana/provisioning:ro
      - grafana-data:/var/lib/grafana
    healthcheck:
      test: ["CMD-SHELL", "unset http_proxy; wget -q -T 2 -O /dev/null http://127.0.0.1:3000/api/health"]
      interval: 2s
      timeout: 3s
      retries: 30
      start_period: 60s
    restart: on-failure

volumes:
  prometheus-data:
  grafana-data:
