door:
  proxy_protocol: yes
