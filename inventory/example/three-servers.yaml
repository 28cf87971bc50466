# Three servers and a machine of applications with one slave: the inventory after these lines.
#   register host 10.77.0.21; register cluster --name c0 10.77.0.11:8020 10.77.0.12:8020 10.77.0.13:8020
#   register slave --cluster c0 --host 10.77.0.21; register pair --id 0
version: 2
generation: 4
hosts:
  10.77.0.11:
    user: dkc
    port: 22
    group:
      - c0
  10.77.0.12:
    user: dkc
    port: 22
    group:
      - c0
  10.77.0.13:
    user: dkc
    port: 22
    group:
      - c0
  10.77.0.21:
    user: dkc
    port: 22
clusters:
  c0:
    id: 10000000-0000-4000-8000-000000000001
    replicas: 3
    tablets: 3
    servers:
      - No.: 0
        node_id: 1
        node_uuid: 10000000-0000-4000-8000-000000000002
        address: 10.77.0.11:8020
        is_founder: true
      - No.: 1
        node_id: 2
        node_uuid: 10000000-0000-4000-8000-000000000003
        address: 10.77.0.12:8020
        is_founder: true
      - No.: 2
        node_id: 3
        node_uuid: 10000000-0000-4000-8000-000000000004
        address: 10.77.0.13:8020
        is_founder: true
    next_node_id: 4
slaves:
  0:
    cluster: c0
    host: 10.77.0.21
    node_uuid: 10000000-0000-4000-8000-000000000005
    pairs:
      - listen: 127.0.0.1:11211
        protocol: memcache
        namespace: default
