# Three nodes and a load balancer on one machine:
#
#   docker compose -f deploy/compose/compose.yaml up --detach --wait
#
# beanstalkd clients connect to port 11300, HTTP clients to 11303. Use this for evaluation and tests only: if the machine fails,
# all three nodes fail.
name: trellis

x-node: &node
  image: ${TRELLIS_IMAGE:-trellis}
  # trellis-0 provides the image. Parallel builds of one tag collide in Docker's containerd image store.
  pull_policy: never
  restart: unless-stopped
  # drain_timeout_s plus 15 s.
  stop_grace_period: 45s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: {nofile: 20000}

x-settings: &settings
  TRELLIS_PEER_LISTEN: 0.0.0.0:11301
  # Changing the cluster requires a shell in one of the containers.
  TRELLIS_ADMIN_AUTH: remote
  # The HTTP API for managed queues. Like the beanstalkd protocol, it requires no authentication here.
  TRELLIS_API_LISTEN: 0.0.0.0:11303
  TRELLIS_API_AUTH: none
  TRELLIS_API_HOSTS: balancer,trellis-0,trellis-1,trellis-2
  TRELLIS_INITIAL_MEMBERS: trellis-0=trellis-0:11301,trellis-1=trellis-1:11301,trellis-2=trellis-2:11301

services:
  trellis-0:
    <<: *node
    build: {context: ../.., dockerfile: deploy/Dockerfile}
    pull_policy: missing
    environment: {<<: *settings, TRELLIS_NAME: trellis-0}
    volumes: ["trellis-0:/var/lib/trellis"]
  trellis-1:
    <<: *node
    environment: {<<: *settings, TRELLIS_NAME: trellis-1}
    volumes: ["trellis-1:/var/lib/trellis"]
  trellis-2:
    <<: *node
    environment: {<<: *settings, TRELLIS_NAME: trellis-2}
    volumes: ["trellis-2:/var/lib/trellis"]

  balancer:
    image: docker.io/library/haproxy:3.2-alpine
    restart: unless-stopped
    depends_on:
      trellis-0: {condition: service_healthy}
      trellis-1: {condition: service_healthy}
      trellis-2: {condition: service_healthy}
    # Published on loopback only, because neither port requires authentication.
    ports: ["127.0.0.1:${TRELLIS_PORT:-11300}:11300", "127.0.0.1:${TRELLIS_API_PORT:-11303}:11303"]
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]

volumes: {trellis-0: , trellis-1: , trellis-2: }
