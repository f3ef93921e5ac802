# Generated Secrets, declared topics and users, and a read-only user for Prometheus.
secure: true
tls: { names: [mq.example.com, 192.0.2.7] }
monitoring: { enabled: true }
topics:
  - { name: orders, queues: 12, retention: { time: 7d, bytes: 50000000000 } }
consumer_groups:
  - { name: billing, ordered: true }
consumerGroups:
  - { name: reports, limits: { messages: 500, bytes: 1048576 } }
users:
  - name: shop
    passwordSecret: { name: shop-password }
    rules: [{ resource: "Topic:orders", actions: [Pub], decision: allow }]
apply: { prune: true }
