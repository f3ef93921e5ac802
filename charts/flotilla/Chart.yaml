apiVersion: v2
name: flotilla
description: A Raft-replicated message broker cluster, compatible with RocketMQ clients
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.29.0-0"
keywords: [messaging, queue, rocketmq, raft]
annotations:
  category: Messaging
  licenses: Apache-2.0
