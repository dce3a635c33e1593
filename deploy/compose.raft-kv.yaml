# Five members, started by the variables RAFT_* and BADGER_*: `make docker-up` builds the image and starts them,
# `make docker-down` stops them. Member N serves HTTP on 700N, gRPC on 800N, and its admin port on 600N.
#
# Profiles: `--profile ui` adds the live page on http://localhost:3000 (or run `make ui` beside the containers);
# `--profile tools` adds the log viewer Dozzle on http://localhost:8080 and Portainer on http://localhost:9000. Both
# read the Docker socket, which is as good as root on this machine.
name: raft-kv

x-environment: &environment
  LOG_LEVEL: INFO
  RAFT_CLUSTER: 1@raft-kv-1:8000,2@raft-kv-2:8000,3@raft-kv-3:8000,4@raft-kv-4:8000,5@raft-kv-5:8000
  BADGER_ENTRY_PATH: /data/entry
  BADGER_STATE_PATH: /data/state
  BADGER_KV_PATH: /data/kv
  # The ports are published on loopback, where a web page could reach them by DNS rebinding.
  KVORUM_HOST_WHITELIST: localhost

x-image: &image
  image: raft-kv-store:latest
  # Made by `make docker-build`; no registry has it.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-member: &member
  <<: *image
  entrypoint: [/usr/local/bin/raft-kv]
  # A leader hands over and connections are drained, which takes at most 10 s.
  stop_grace_period: 15s
  healthcheck:
    test: [CMD, /usr/local/bin/kvorum, status, --only, --endpoints, "127.0.0.1:8000", --timeout, 3s]
    interval: 10s
    timeout: 5s
    start_period: 30s

services:
  raft-kv-1:
    <<: *member
    container_name: raft-kv-1
    environment:
      <<: *environment
      RAFT_ID: "1"
    ports:
      - "127.0.0.1:6001:6000"
      - "127.0.0.1:7001:7000"
      - "127.0.0.1:8001:8000"
    volumes:
      - raft_data_1:/data

  raft-kv-2:
    <<: *member
    container_name: raft-kv-2
    environment:
      <<: *environment
      RAFT_ID: "2"
    ports:
      - "127.0.0.1:6002:6000"
      - "127.0.0.1:7002:7000"
      - "127.0.0.1:8002:8000"
    volumes:
      - raft_data_2:/data

  raft-kv-3:
    <<: *member
    container_name: raft-kv-3
    environment:
      <<: *environment
      RAFT_ID: "3"
    ports:
      - "127.0.0.1:6003:6000"
      - "127.0.0.1:7003:7000"
      - "127.0.0.1:8003:8000"
    volumes:
      - raft_data_3:/data

  raft-kv-4:
    <<: *member
    container_name: raft-kv-4
    environment:
      <<: *environment
      RAFT_ID: "4"
    ports:
      - "127.0.0.1:6004:6000"
      - "127.0.0.1:7004:7000"
      - "127.0.0.1:8004:8000"
    volumes:
      - raft_data_4:/data

  raft-kv-5:
    <<: *member
    container_name: raft-kv-5
    environment:
      <<: *environment
      RAFT_ID: "5"
    ports:
      - "127.0.0.1:6005:6000"
      - "127.0.0.1:7005:7000"
      - "127.0.0.1:8005:8000"
    volumes:
      - raft_data_5:/data

  ui:
    <<: *image
    container_name: raft-kv-ui
    profiles: [ui]
    # The image declares a volume here. Without this line, each `down` would leave an anonymous volume behind.
    tmpfs: [/data]
    entrypoint: [/usr/local/bin/kvorum, ui]
    command:
      # Inside the container; who reaches it is up to `ports` below.
      - --listen=0.0.0.0:3000
      - --allow-plaintext
      - --only
      - --endpoints=raft-kv-1:7000,raft-kv-2:7000,raft-kv-3:7000,raft-kv-4:7000,raft-kv-5:7000
    ports:
      - "127.0.0.1:3000:3000"

  dozzle:
    image: amir20/dozzle:v8
    container_name: dozzle
    profiles: [tools]
    restart: unless-stopped
    ports:
      - "127.0.0.1:8080:8080"
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro

  portainer:
    image: portainer/portainer-ce:2.24.0-alpine
    container_name: portainer
    profiles: [tools]
    restart: unless-stopped
    ports:
      - "127.0.0.1:9000:9000"
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - portainer_data:/data

volumes:
  raft_data_1:
  raft_data_2:
  raft_data_3:
  raft_data_4:
  raft_data_5:
  portainer_data:
