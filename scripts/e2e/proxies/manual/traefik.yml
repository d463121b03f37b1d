# doc.traefik.io: entry points, the file provider.
entryPoints:
  websecure:
    address: ":443"
providers:
  file:
    filename: /etc/traefik/usher.yml
