# doc.traefik.io: routers, services, TLS.
http:
  routers:
    usher:
      rule: Host(`bi.example.com`)
      entryPoints: [websecure]
      service: usher
      tls: {}
  services:
    usher:
      loadBalancer:
        servers:
          - url: http://10.0.0.1:8080
          - url: http://10.0.0.2:8080
          - url: http://10.0.0.3:8080
tls:
  certificates:
    - certFile: /etc/ssl/bi.example.com.pem
      keyFile: /etc/ssl/bi.example.com.key
