# Three peers, their admin, two workers and a gateway on one host. See docs/operate/kubernetes.md.
#
#   docker build -f docs/deploy/Containerfile -t mesh .
#   AGENTS=$PWD/agents docker compose -f docs/deploy/compose.yaml up --detach --wait
name: mesh

x-container: &container
  image: ${MESH_IMAGE:-mesh}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]
  restart: unless-stopped
  stop_grace_period: 60s
  environment:
    MESH_DIR: /var/lib/mesh/data
    # The local socket is on the volume, where the gateway finds it.
    XDG_RUNTIME_DIR: /var/lib/mesh/data

# The command of a peer is its name.
x-peer: &peer
  <<: *container
  entrypoint:
    - tini
    - --
    - sh
    - -ec
    - |
      mesh bootstrap prepare --store /var/lib/bootstrap --name "$$0" --door "$$0:7400" \
        --founder peer-0
      exec mesh serve --config /etc/mesh/mesh.toml --advertise "$$0"
  healthcheck:
    test: [CMD, mesh, probe, ready]
    interval: 10s
    start_period: 10m

services:
  peer-0:
    <<: *peer
    command: [peer-0]
    volumes:
      - peer-0:/var/lib/mesh
      - &roster roster:/var/lib/bootstrap/roster
      - &config ./compose.toml:/etc/mesh/mesh.toml:ro
  peer-1:
    <<: *peer
    command: [peer-1]
    volumes: ["peer-1:/var/lib/mesh", *roster, *config]
  peer-2:
    <<: *peer
    command: [peer-2]
    volumes: ["peer-2:/var/lib/mesh", *roster, *config]

  # The only service that can read the root key. Give it no agents.
  admin:
    <<: *peer
    entrypoint:
      - tini
      - --
      - sh
      - -ec
      - |
        mesh bootstrap prepare --store /var/lib/bootstrap --name admin --door admin:7400 \
          --admin-of 3
        mesh bootstrap maintain --store /var/lib/bootstrap --root-key-copy /tmp/root.key \
          --worker-token &
        exec mesh serve --config /etc/mesh/mesh.toml --advertise admin
    volumes:
      - admin:/var/lib/mesh
      - record:/var/lib/bootstrap/mesh
      - worker-token:/var/lib/bootstrap/worker-token
      - *roster
      - ./compose-admin.toml:/etc/mesh/mesh.toml:ro

  gateway:
    <<: *container
    command: [gateway, --host=0.0.0.0]
    depends_on:
      peer-1: {condition: service_healthy}
    volumes: ["peer-1:/var/lib/mesh"]
    ports: ["127.0.0.1:7490:7490"]
    healthcheck:
      test: [CMD, python, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:7490/health')"]
      interval: 10s

  worker:
    <<: *container
    entrypoint:
      - tini
      - --
      - sh
      - -ec
      - |
        token=/var/lib/bootstrap/worker-token/value
        until test -e "$$token"; do sleep 1; done
        exec mesh worker "@$$token" --agents /agents --ready-file /tmp/ready \
          --connect peer-0:7400 --connect peer-1:7400 --connect peer-2:7400
    deploy: {replicas: 2}
    volumes:
      - worker-token:/var/lib/bootstrap/worker-token:ro
      - ${AGENTS:?set AGENTS to the full path of a folder with agent files}:/agents:ro
    healthcheck:
      test: [CMD, test, -e, /tmp/ready]
      interval: 10s
      start_period: 10m

volumes:
  peer-0:
  peer-1:
  peer-2:
  admin:
  roster:
  # This one holds the root key.
  record:
  worker-token:
