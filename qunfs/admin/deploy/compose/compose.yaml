# A whole cluster on one machine.  Each container sees cluster.toml and its own server's directory, and no other keys.
name: @PROJECT@

x-server: &server
  image: "@IMAGE@"
  pull_policy: never
  user: "@UID@:@GID@"
  init: true
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/cluster/run:mode=1777", "/tmp:mode=1777"]
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "4"}

networks:
  default:
    ipam:
      config:
        - subnet: @SUBNET@

services:
@SERVERS@
