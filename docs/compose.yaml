# A whole cluster in one container, for clients on this machine: name server 127.0.0.1:9876, admin API 127.0.0.1:9880.
services:
  flotilla:
    image: flotilla:0.5.0
    # For clients in other containers, advertise this service's name instead: `flotilla`.
    command: standalone --data /var/lib/flotilla/data --listen 0.0.0.0 --advertise 127.0.0.1
    ports: ["9876:9876", "9880:9880", "8081:8081", "10909:10909", "10911:10911"]
    volumes: ["data:/var/lib/flotilla"]
    read_only: true
    # A single node has no leadership to transfer, so it stops quickly.
    stop_grace_period: 15s
volumes:
  data:
