# Custom names and cluster domain.
cluster: orders
fullnameOverride: orders-mq
clusterDomain: k8s.example.net
networkPolicy: { enabled: false }
service: { podNames: false }
