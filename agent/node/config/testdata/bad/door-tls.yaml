door:
  tls: external
  redirect: ":80"
