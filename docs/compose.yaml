# A whole cluster in one container, for clients on this machine: name server 127.0.0.1:9876, admin API 127.0.0.1:9880.
services:
  flotilla:
    # The name that `make image-tar` gives. Set FLOTILLA_IMAGE to run a released image.
    image: ${FLOTILLA_IMAGE:-flotilla:0.5.0}
    # For clients in other containers, advertise this service's name instead: `flotilla`.
    command: standalone --data /var/lib/flotilla/data --listen 0.0.0.0 --advertise 127.0.0.1
    # Loopback only, because authentication is off.
    ports:
      - "127.0.0.1:9876:9876"
      - "127.0.0.1:9880:9880"
      - "127.0.0.1:8081:8081"
      - "127.0.0.1:10909:10909"
      - "127.0.0.1:10911:10911"
    volumes: ["data:/var/lib/flotilla"]
    read_only: true
    # A single node has no leadership to transfer, so it stops quickly.
    stop_grace_period: 15s
volumes:
  data:
