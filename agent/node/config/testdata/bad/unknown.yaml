cluster:
  bnid: :14747
  bind: :1
  bind: :2
data-dir: /srv
doors:
  listen: :80
qwertyuiop: 1
advertise: 10.0.0.1
