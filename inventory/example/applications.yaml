# Two applications on two hosts. The pair without a password is no part of its application's record.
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
  10.77.0.22:
    user: dkc
    port: 22
    ssh_alias: web2
    ssh_address: 192.0.2.22
    ssh_key: /root/.ssh/web
    machine_id: 5f1c2ab09d7e4c3f8a6b1d2e3f4a5b6c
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
        namespace: "{shop}"
  1:
    cluster: c0
    host: 10.77.0.22
    node_uuid: 10000000-0000-4000-8000-000000000006
    pairs: []
apps:
  - name: shop
    cluster: c0
    layout: one-slot
    password_sha256: 2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b
    tls: false
    quota: 2GiB:refuse:all
    pairs:
      - slaves:
          - 0
          - 1
        listen: 127.0.0.1:6380
        protocol: redis
  - name: wiki
    cluster: c0
    layout: spread
    quota: 4GiB:lru
    pairs:
      - slaves:
          - 1
        listen: 127.0.0.1:11212
        protocol: memcache
