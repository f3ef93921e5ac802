# Everything for Prometheus and Grafana.
monitoring:
  enabled: true
  labels: { release: prometheus }
  interval: 30s
  address: https://grafana.example.com/d/flotilla
  alerts:
    consumerLag: 5000000
    consumerLagSeconds: 1209600
    deadLetters: 1000000
    transactionAgeSeconds: 2592000
    volumeUsedPercent: 70
    runbookUrl: https://git.example.com/flotilla/docs/alerts.md
  dashboard: { enabled: true }
