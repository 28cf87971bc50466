# dkc inventory. dkc rewrites this file; edit it by hand only while no dkc runs.
version: 1
generation: 4
hosts:
  127.0.0.1:
    user: dkc
    port: 22
    group:
      - c0
    data_dir: /srv/dkc
    local: true
clusters:
  c0:
    id: a72081d9-b5b6-4aa8-b8ef-0684e7959ad9
    replicas: 3
    tablets: 2
    servers:
      - No.: 0
        node_id: 1
        node_uuid: b4fc7f02-3414-4492-867e-3812658ade1f
        address: 127.0.0.1:7001
        is_founder: true
        deployed: da07f7c0da1e491075fcfb2fe7c1959573f756daf698fbdf33b9b3ce530d321e
      - No.: 1
        node_id: 2
        node_uuid: 58eaae73-c746-4974-8c04-d6add1a88250
        address: 127.0.0.1:7002
        is_founder: true
        deployed: c250fa211c7ce2821226a00f98d13c255d715f08794cd0ef12f874f13f445e56
      - No.: 2
        node_id: 3
        node_uuid: 94fae626-39b8-4fb2-851b-e45024fa6091
        address: 127.0.0.1:7003
        is_founder: true
        deployed: fd3ecacd6dd65bac483bf6498d31bb7106eabede462952b8631d6f8a5f9996be
    next_node_id: 4
    founded: true
slaves: {}
