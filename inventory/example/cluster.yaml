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

apps:
  shop: {hosts: [10.0.0.20, 10.0.0.21], listen: 6380, quota: 2GiB, password: {env: SHOP_PASSWORD}}
  wiki: {hosts: [10.0.0.20], listen: 11212, protocol: memcached, quota: "4GiB:lru"}

# Pairs with other options. Each of these hosts gets one slave.
slaves:
  - hosts: [10.0.0.20, 10.0.0.21]
    pairs:
      - {protocol: memcache, listen: 11211, namespace: cache, cache: {bytes: 64MiB, ttl_ms: 1s}}
      - {protocol: redis, listen: "0.0.0.0:6390", namespace: sessions, emulate: cluster, password: true}

quotas:
  cache: {size: 2GiB, policy: lru}
