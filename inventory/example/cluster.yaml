# The description of a cluster. `dkc apply cluster.yaml` makes the cluster match it.
cluster: c0
replicas: 3

# Only hosts that need a setting are listed.
hosts:
  10.0.0.10: {zone: a}
  10.0.0.11: {zone: b}
  10.0.0.12: {zone: c}

servers:
  - 10.0.0.10
  - 10.0.0.11
  - 10.0.0.12

parameters:
  memory_bytes: 4GiB

quotas:
  cache: {size: 2GiB, policy: lru}

slaves:
  # One slave on each of these hosts.
  - hosts: [10.0.0.20, 10.0.0.21]
    pairs:
      - {protocol: memcache, listen: 11211, namespace: cache}
      - {protocol: redis, listen: 6379, namespace: jobs, one_slot: true}
      - {protocol: redis, listen: "0.0.0.0:6380", namespace: sessions, password: true}
