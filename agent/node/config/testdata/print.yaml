data_dir: /var/lib/usher
snapshot_dir: ""
node:
  name: n1 # from --name
cluster:
  bind: :14747
  advertise: ""
  join:
    - 10.0.0.1 # from usher.yaml:2
    - 10.0.0.2
  join_token_file: ""
  secret_file: ""
  bootstrap: ""
  extra_networks: []
  tcp_only: false
door:
  listen: :8080
  public_name: ""
  tls: ""
  tls_cert: []
  tls_key: []
  redirect: ""
  proxy_protocol: false
  dns: ""
api:
  listen: off # from --api
  socket: /run/usher/usher.sock
  socket_group: ""
  tls: ""
  tls_cert: ""
  tls_key: ""
  names: []
engines:
  - builtin # from usher.yaml:4
  - shiny=http://ada:xxxxx@127.0.0.1:3838
engine:
  ignore_cluster: false
  health: /
  probes: []
  processes: []
  logs: []
  ca: ""
  tls_names: []
  secret_file: ""
  documents: /srv/docs # from usher.yaml:6
  qlik_certificates: ""
  qlik_server_name: ""
  qlik_hook: ""
  qlikview_management: ""
  qlikview_user: ""
  qlikview_password_file: ""
  qlikview_edx_password_file: ""
programs:
  - a=/bin/a --b # from usher.yaml:7
  - 'c=/bin/curl (not shown: it may contain a password)'
library:
  dir: ""
  folders: []
log:
  level: info
  format: json
  file: ""
stop:
  timeout: 30s
