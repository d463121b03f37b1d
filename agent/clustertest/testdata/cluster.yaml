# Every kind and every field, with values that YAML likes to reinterpret. Objects come before those that they refer to.
tasks:
  a report:
    triggers: [after load]
    http: {method: POST, url: "https://hooks.example/x", header: {Authorization: "Bearer ${secret:hook}"}, body: "  a\r\n\tb\n", status: 204}
    spread: in-turn
    paused: yes
    reason: "null"
  load:
    document: Umsätze 📈
    engine: bi
    tag: batch
    cron: 0 4 * * *
    zone: Europe/Berlin
    start: 2040-01-31 06:00
    not_while: 0 22 * * sat for 6h
    attempts: 2
    retry_delay: 10m
    timeout: 90m
    catch_up: 2h
    overlap: queue-one
    missed: run-all
    priority: 7
    labels: [010, no]
    writes: documents/*.qvd
  tidy: {program: tidy, every: 24h}
  import: {program: import, every: 24h, writes: direct}
grants:
  sales: {application: hr, document: "*", to: [user:ada, group:staff]}
  reports: {path: /reports/*, to: signed-in}
  forms: {path: /forms/*, to: signed-in, reach: path}
settings:
  sign_in.provider: own
  sign_in.access: open
  site.title: "~"
  session.idle_timeout: 90m
  user.jwt_secret: ${secret:setting/user.jwt_secret}
applications:
  hr:
    hosts: [HR.example, "*.hr.example"]
    engines: hr*
    maintenance: "Closed\n\nBack at 12:30 # really\n"
    seats: true
    request_headers: {X-Version: 1.10, X-Gone: ""}
    answer_headers: {X-Since: 2022-11-28}
    settings: {door.methods: "GET, POST"}
  notes: {hosts: notes.example, engine_urls: "http://127.0.0.1:3000", engine_nodes: later, engine_tags: nowhere}
providers:
  own: {kind: local}
  corp: {issuer: "https://id.example", client_id: 1e3, allow: everybody, secret: "${secret:provider/corp}"}
  bare: {issuer: "https://id.example", client_id: bare, allow: everybody, scopes: [], name_claim: sub, no_groups_claim: true}
  linked: {kind: saml, metadata_url: "https://id.example/metadata", allow: everybody}
  pasted: {kind: saml, metadata: METADATA, allow: everybody}
  directory:
    kind: ldap
    urls: ["ldaps://b.example", "ldaps://a.example"]
    bind_name: cn=usher,dc=example
    base_dn: dc=example
    filter: (uid={name})
    ca: CERTIFICATE
    allow: everybody
    secret: ${secret:provider/directory}
    keytab: ${secret:keytab/directory}
users:
  ada: {groups: staff, password: "${secret:user/ada}", disabled: true}
rules:
  batch: {action: run, resource: "*", condition: "true", priority: 5, comment: "a: b"}
  first: {resource: "*", condition: "true", priority: 0}
libraries:
  documents: {mode: folder, copies: 3, least: 2, quota: 9007199254740993, tags: nowhere, ignore: "*.tmp", one_writer: "*.sqlite", keep_deleted: 7d}
secrets:
  hook: ${secret:task/hook}
catalogue:
  "<<": {title: "true", text: "- [x]", category: "007", hidden: true, picture: R0lGODlh}
  plain: {}
receivers:
  chat: {address: "${secret:receiver/chat}", format: teams, severity: critical, codes: library_*, objects: task/*, ca: CERTIFICATE}
nodes:
  n1: {tags: [batch, eu]}
