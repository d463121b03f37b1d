node: bi-1
cluster:
  bind: [a, b]
  join: [[x]]
  advertise:
door:
  listen: |
    a
    b
api: [x]
stop:
  timeout: &t 3s
log: *t
