topics:
  - {name: remoting-plain, type: normal}
  - {name: remoting-ordered, type: fifo}
  - {name: remoting-delayed, type: delay}
  - {name: remoting-transactional, type: transaction}
  - {name: remoting-retries, type: normal}
  - {name: remoting-poison, type: fifo}
  - {name: remoting-pull, type: normal}
  # A group's first dead letter would create its dead-letter topic, but the consumer of that topic starts earlier.
  - {name: '%DLQ%remoting-retries'}
  - {name: '%DLQ%remoting-poison'}
consumer_groups:
  - {name: remoting-plain}
  - {name: remoting-ordered}
  - {name: remoting-delayed}
  - {name: remoting-transactional}
  # By default, a message is retried 16 times, after 10 s, 30 s, 1 min and so on.
  - {name: remoting-retries, retry_policy: {delays: [1s]}}
  - {name: remoting-dead-letters}
  - {name: remoting-poison}
  - {name: remoting-poison-dead-letters}
  - {name: remoting-pull}
