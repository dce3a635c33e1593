# Three members, started by flags, with Prometheus and Grafana:
#
#   make docker-build && docker compose -f deploy/compose.raft-kv-store.yaml up -d
#
# Member N serves gRPC on 808N, HTTP and metrics on 909N. Prometheus is on http://localhost:9090 with the alert rules
# of alerts.yaml; Grafana on http://localhost:3000 (no login needed to look) with the dashboard of
# grafana-dashboard.json.
name: raft-kv-store

x-member: &member
  image: raft-kv-store:latest
  # Made by `make docker-build`; no registry has it.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    # The ports are published on loopback, where a web page could reach them by DNS rebinding.
    KVORUM_HOST_WHITELIST: localhost
  # A leader hands over and connections are drained, which takes at most 10 s.
  stop_grace_period: 15s
  healthcheck:
    test: [CMD, /usr/local/bin/kvorum, status, --only, --endpoints, "127.0.0.1:8080", --timeout, 3s]
    interval: 10s
    timeout: 5s
    start_period: 30s

services:
  node-1:
    <<: *member
    command: [--id=node-1, --port=8080, --http-port=9090, --data-dir=/data, "--peers=node-2,node-3"]
    ports:
      - "127.0.0.1:8081:8080"
      - "127.0.0.1:9091:9090"
    volumes:
      - node_1:/data

  node-2:
    <<: *member
    command: [--id=node-2, --port=8080, --http-port=9090, --data-dir=/data, "--peers=node-1,node-3"]
    ports:
      - "127.0.0.1:8082:8080"
      - "127.0.0.1:9092:9090"
    volumes:
      - node_2:/data

  node-3:
    <<: *member
    command: [--id=node-3, --port=8080, --http-port=9090, --data-dir=/data, "--peers=node-1,node-2"]
    ports:
      - "127.0.0.1:8083:8080"
      - "127.0.0.1:9093:9090"
    volumes:
      - node_3:/data

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports:
      - "127.0.0.1:9090:9090"
    volumes:
      - ./prometheus.compose.yaml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus_data:/prometheus

  grafana:
    image: grafana/grafana:11.6.0
    restart: unless-stopped
    depends_on: [prometheus]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/kvorum.json
    ports:
      - "127.0.0.1:3000:3000"
    volumes:
      - ./grafana/datasource.yaml:/etc/grafana/provisioning/datasources/datasource.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/dashboards.yaml:ro
      - ./grafana-dashboard.json:/etc/grafana/dashboards/kvorum.json:ro
      - grafana_data:/var/lib/grafana

volumes:
  node_1:
  node_2:
  node_3:
  prometheus_data:
  grafana_data:
