data_dir: ""
node:
  name: Bad Name
cluster:
  bind: "14747"
  advertise: 0.0.0.0
  join: [ok.example.com, "10.0.0.1:99999", "http://x"]
  election_timeout: 1ms
door:
  listen: bi.example.com:80
  public_name: https://x/
api:
  listen: 0.0.0.0:14748
  socket: /a-very-long-path/a-very-long-path/a-very-long-path/a-very-long-path/a-very-long-path/a-very-long-path/usher.sock
  names: ["a b"]
engines: [none, http://127.0.0.1:1, ""]
engine:
  health: healthz
  documents: /srv
programs: ["nightly=sh -c x", /bin/x, "Night=/bin/x", "ok=/bin/x"]
log:
  level: loud
  format: xml
stop:
  timeout: -1s
