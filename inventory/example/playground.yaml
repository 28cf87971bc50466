# Everything on this machine: what `dkc playground` makes, with ports of its own choice.
version: 2
generation: 4
hosts:
  localhost:
    user: dkc
    port: 22
    group:
      - play
    local: true
clusters:
  play:
    id: 10000000-0000-4000-8000-000000000001
    replicas: 3
    tablets: 3
    servers:
      - No.: 0
        node_id: 1
        node_uuid: 10000000-0000-4000-8000-000000000002
        address: localhost:18020
        is_founder: true
      - No.: 1
        node_id: 2
        node_uuid: 10000000-0000-4000-8000-000000000003
        address: localhost:18021
        is_founder: true
      - No.: 2
        node_id: 3
        node_uuid: 10000000-0000-4000-8000-000000000004
        address: localhost:18022
        is_founder: true
    next_node_id: 4
slaves:
  0:
    cluster: play
    host: localhost
    node_uuid: 10000000-0000-4000-8000-000000000005
    pairs:
      - listen: 127.0.0.1:21211
        protocol: memcache
        namespace: default
