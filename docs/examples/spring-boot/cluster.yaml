topics:
  - {name: spring-plain, type: normal}
  - {name: spring-ordered, type: fifo}
  - {name: spring-delayed, type: delay}
  - {name: spring-transactional, type: transaction}
  - {name: spring-retries, type: normal}
  # A group's first dead letter would create its dead-letter topic, but the consumer of that topic starts earlier.
  - {name: '%DLQ%spring-retries'}
consumer_groups:
  - {name: spring-plain}
  - {name: spring-ordered}
  - {name: spring-delayed}
  - {name: spring-transactional}
  # By default, a message is retried 16 times, after 10 s, 30 s, 1 min and so on.
  - {name: spring-retries, retry_policy: {delays: [1s]}}
  - {name: spring-dead-letters}
