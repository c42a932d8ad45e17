# Three nodes of raftkv on one machine, for development. Build the image with `make image`, then:
#
#   podman-compose -f deploy/compose.yaml up -d
#   podman cp raftkv-n1:/data/admin . && . admin/env && raftkv-cli status
#
# The first node that starts creates the certificates of all three in the shared volume, and each node
# finds its own files by its host name. See docs/operations/containers.md.
name: raftkv

x-node: &node
  image: localhost/raftkv:latest
  command:
    - run
    - --dir=/data
    - --node=n1=n1
    - --node=n2=n2
    - --node=n3=n3
    - --endpoints=127.0.0.1:7420,127.0.0.1:7430,127.0.0.1:7440
  environment:
    RAFTKV_RESOURCES_MEMORY_MIB: "512"
  volumes: ["data:/data"]
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped

services:
  n1:
    <<: *node
    hostname: n1
    container_name: raftkv-n1
    ports: ["127.0.0.1:7420:7420/tcp", "127.0.0.1:7420:7420/udp"]
  n2:
    <<: *node
    hostname: n2
    container_name: raftkv-n2
    ports: ["127.0.0.1:7430:7420/tcp", "127.0.0.1:7430:7420/udp"]
  n3:
    <<: *node
    hostname: n3
    container_name: raftkv-n3
    ports: ["127.0.0.1:7440:7420/tcp", "127.0.0.1:7440:7420/udp"]

volumes:
  data:
