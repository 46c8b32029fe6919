# Three nodes on one machine, for development. docs/operating/install.md describes their use.
#     packaging/static && docker build -f packaging/Containerfile -t raftkv target/static
#     docker compose -f packaging/compose.yaml up --detach
# The nodes use neither TLS nor logins, so their ports are published only on 127.0.0.1. The port numbers are those of `raftkv dev`.
name: raftkv

x-node: &node
  image: raftkv
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  # Commands that run in the container can write files only to the volume.
  working_dir: /var/lib/raftkv
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # A node derives the capacity of the store from this limit.
  mem_limit: 512m
  ulimits: {nofile: 65536}
  environment:
    TMPDIR: /var/lib/raftkv
    RAFTKV_ID: hostname
    RAFTKV_PEERS: 0=raftkv-0:7400/raftkv-0:7401,1=raftkv-1:7400/raftkv-1:7401,2=raftkv-2:7400/raftkv-2:7401
    RAFTKV_INSECURE: "true"
    RAFTKV_LISTEN_REDIS: 0.0.0.0:7403
    RAFTKV_LISTEN_ETCD: 0.0.0.0:7405
    # As in `raftkv dev`, the dashboard shows keys without a login.
    RAFTKV_DASHBOARD_DATA: "true"

services:
  raftkv-0:
    <<: *node
    hostname: raftkv-0
    volumes: ["data-0:/var/lib/raftkv"]
    ports: ["127.0.0.1:7400:7400", "127.0.0.1:7402:7402", "127.0.0.1:7403:7403", "127.0.0.1:7405:7405"]
  raftkv-1:
    <<: *node
    hostname: raftkv-1
    volumes: ["data-1:/var/lib/raftkv"]
    ports: ["127.0.0.1:7410:7400", "127.0.0.1:7412:7402", "127.0.0.1:7413:7403", "127.0.0.1:7415:7405"]
  raftkv-2:
    <<: *node
    hostname: raftkv-2
    volumes: ["data-2:/var/lib/raftkv"]
    ports: ["127.0.0.1:7420:7400", "127.0.0.1:7422:7402", "127.0.0.1:7423:7403", "127.0.0.1:7425:7405"]

volumes:
  data-0:
  data-1:
  data-2:
