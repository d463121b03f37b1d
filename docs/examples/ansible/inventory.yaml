# The machines of the cluster. Each node gets its name from here.
usher:
  hosts:
    n1: {ansible_host: 10.0.0.1}
    n2: {ansible_host: 10.0.0.2}
    n3: {ansible_host: 10.0.0.3} # for a node without engines, add run_apps: false
  vars:
    usher_package: usher.deb           # on this computer, next to the playbook
    usher_secrets: ~/usher-init.json   # on this computer, absolute or with ~; gets the tokens and the recovery key
    # usher_advertise: 10.0.0.0/24     # the network between the nodes, if they have several addresses
    # cluster_apply_flags: --prune     # further flags for usher cluster apply
