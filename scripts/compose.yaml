# Three nodes that form a cluster from the secret in the file cluster.secret. See docs/containers.md.
name: usher

x-node: &node
  image: ${USHER_IMAGE:-usher:local}
  command:
    - agent
    - --cluster-secret-file=/run/secrets/cluster
    - --bootstrap=usher-0
    - --join=usher-0
    - --join=usher-1
    - --join=usher-2
    - --engine=builtin
    - --documents=library:documents
  secrets: [cluster]
  restart: unless-stopped
  stop_grace_period: 60s # longer than stop.timeout
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  usher-0:
    <<: *node
    hostname: usher-0
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["usher-0:/var/lib/usher"]
  usher-1:
    <<: *node
    hostname: usher-1
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["usher-1:/var/lib/usher"]
  usher-2:
    <<: *node
    hostname: usher-2
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["usher-2:/var/lib/usher"]

volumes: {usher-0: {}, usher-1: {}, usher-2: {}}

secrets:
  cluster: {file: cluster.secret}
