door:
  tls: internal
  tls_cert: [a.pem]
  tls_key: [a.key]
