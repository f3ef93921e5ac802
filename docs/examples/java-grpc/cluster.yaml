topics:
  - {name: grpc-plain, type: normal}
  - {name: grpc-ordered, type: fifo}
  - {name: grpc-delayed, type: delay}
  - {name: grpc-transactional, type: transaction}
  - {name: grpc-retries, type: normal}
  - {name: grpc-poison, type: fifo}
  # A group's first dead letter would create its dead-letter topic, but the consumer of that topic starts earlier.
  - {name: '%DLQ%grpc-retries'}
  - {name: '%DLQ%grpc-poison'}
consumer_groups:
  - {name: grpc-plain}
  # Over gRPC, this setting of the group makes its consumers keep the order.
  - {name: grpc-ordered, ordered: true}
  - {name: grpc-delayed}
  - {name: grpc-transactional}
  # By default, a message is retried 16 times, after 10 s, 30 s, 1 min and so on.
  - {name: grpc-retries, max_retries: 2, retry_policy: {delays: [1s]}}
  - {name: grpc-dead-letters}
  - {name: grpc-poison, ordered: true, max_retries: 2, retry_policy: {delays: [1s]}}
  - {name: grpc-poison-dead-letters}
