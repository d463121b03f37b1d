# The cluster's configuration: see docs/reference/administration.md#the-cluster-file.
# Each run of the playbook replaces the entries below, so make later changes to them here, and not with commands.
# Anyone who reaches a door can open the apps until you add sign-in: see docs/serve/sign-in.md.
libraries:
  apps: {}
applications:
  apps:
    hosts: [apps.example]
    engines: [apps]
    settings:
      # door.https: true # once you have turned HTTPS on; the others are those of the preset apps
      door.document_patterns: /{document}
      door.strip_prefix: true
      door.websocket_idle: 0s
      engine.health_probe: /.well-known/usher/health
      engine.identity: shiny
      placement.strategy: loaded-document
      portal.at_root: true
      portal.document_address: /{document}/
      portal.enabled: true
      portal.libraries: ""
      session.affinity: 0s
      session.scope: document
