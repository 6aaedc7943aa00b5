# Three members on one machine: see server/docs/containers.md.
#
# They have neither TLS nor users, so their ports are published on loopback only.
name: bramble

x-member: &member
  image: localhost/bramble:0.3.0
  pull_policy: never
  restart: unless-stopped
  read_only: true
  # Backups are unpacked and checked here.
  tmpfs: [/tmp]
  cap_drop: [ALL]

x-settings: &settings
  ALLOW_NONE_AUTHENTICATION: "yes"
  ETCD_INITIAL_CLUSTER: one=http://one:2380,two=http://two:2380,three=http://three:2380
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380

services:
  one:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: one
      ETCD_ADVERTISE_CLIENT_URLS: http://one:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["one:/var/lib/bramble", "backups:/var/backups/bramble"]

  two:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: two
      ETCD_ADVERTISE_CLIENT_URLS: http://two:2379
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["two:/var/lib/bramble", "backups:/var/backups/bramble"]

  three:
    <<: *member
    environment:
      <<: *settings
      ETCD_NAME: three
      ETCD_ADVERTISE_CLIENT_URLS: http://three:2379
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["three:/var/lib/bramble", "backups:/var/backups/bramble"]

volumes:
  one:
  two:
  three:
  backups:
