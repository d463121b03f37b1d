# Three nodes that form a cluster from the secret in the file cluster.secret. See docs/reference/install.md.
name: usher

x-container: &container
  image: ${USHER_IMAGE:-usher:local}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Creates /srv/usher, where the group 65532 can use the libraries.
x-prepare: &prepare
  <<: *container
  command: [library, prepare]
  network_mode: none
  tmpfs: [/var/lib/usher] # otherwise each run leaves an unnamed volume

x-backup: &backup
  type: bind
  source: ${USHER_BACKUP:-./backup}
  target: /backup
  bind: {create_host_path: false} # Docker would create one that only root can write to

x-node: &node
  <<: *container
  command:
    - agent
    - --cluster-secret-file=/run/secrets/cluster
    - --bootstrap=usher-0
    - --join=usher-0
    - --join=usher-1
    - --join=usher-2
    - --snapshot-dir=/backup
    - --engine=builtin
    - --documents=library:documents
  secrets: [cluster]
  restart: unless-stopped
  stop_grace_period: 90s # longer than stop.timeout and the last publication of a direct run
  tmpfs: [/tmp]
  logging: {driver: json-file, options: {max-size: 20m, max-file: "5"}} # by default, Docker keeps all logs

services:
  usher-0:
    <<: *node
    hostname: usher-0
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["usher-0:/var/lib/usher", "libraries-0:/srv", *backup]
    depends_on: {prepare-0: {condition: service_completed_successfully}}
  usher-1:
    <<: *node
    hostname: usher-1
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["usher-1:/var/lib/usher", "libraries-1:/srv", *backup]
    depends_on: {prepare-1: {condition: service_completed_successfully}}
  usher-2:
    <<: *node
    hostname: usher-2
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["usher-2:/var/lib/usher", "libraries-2:/srv", *backup]
    depends_on: {prepare-2: {condition: service_completed_successfully}}
  prepare-0: {<<: *prepare, volumes: ["libraries-0:/srv"]}
  prepare-1: {<<: *prepare, volumes: ["libraries-1:/srv"]}
  prepare-2: {<<: *prepare, volumes: ["libraries-2:/srv"]}

volumes: {usher-0: {}, usher-1: {}, usher-2: {}, libraries-0: {}, libraries-1: {}, libraries-2: {}}

secrets:
  cluster: {file: cluster.secret}
