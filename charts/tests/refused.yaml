# Invalid values, and the error that Helm must report for each.
- values: { nodes: 2 }
  says: each replica needs its own node
- values: { nodes: 0 }
  says: /nodes
- values: { nodes: three }
  says: /nodes
- values: { controllers: 2 }
  says: /controllers
- values: { replicas: 4 }
  says: /replicas
- values: { node: { replicas: 6 } }
  says: replicas
- values: { storage: { flush: sometimes } }
  says: /storage/flush
- values: { storage: { retentionHours: 0 } }
  says: /storage/retentionHours
- values: { policy: { replaceAfter: soon } }
  says: /policy/replaceAfter
- values: { node: { volume: { size: big } } }
  says: /node/volume/size
- values: { volumes: { whenDeleted: Keep } }
  says: /volumes/whenDeleted
- values: { image: { digest: 0.1.0 } }
  says: /image/digest
- values: { external: { type: LoadBalancer } }
  says: needs external.host
- values: { external: { type: LoadBalancer, host: mq.example.com } }
  says: needs $(POD_NAME)
- values: { external: { type: NodePort, host: mq.example.com }, nodes: 11 }
  says: at most 10 nodes
- values: { external: { type: NodePort, host: mq.example.com, firstNodePort: 31915 } }
  says: /external/firstNodePort
- values: { cluster: "our cluster" }
  says: /cluster
- values: { fullnameOverride: a-name-that-is-much-too-long-for-the-names-of-pods }
  says: longer than 40 characters
- values: { tls: { mode: enforcing } }
  says: needs a certificate
- values: { tls: { peers: { mode: sometimes } } }
  says: /tls/peers/mode
- values: { auth: { enabled: true } }
  says: no user can authenticate
- values: { monitoring: { address: "grafana:3000" } }
  says: /monitoring/address
- values: { secure: true, tls: { mode: disabled } }
  says: remove one of them
- values: { users: [{ name: shop }] }
  says: set secure=true or auth.keySecret
- values: { secure: true, users: [{ name: shop, password: s3cret }] }
  says: put the password into a Secret
- values: { secure: true, users: [{ name: shop, passwordSecret: { key: password } }] }
  says: /users/0/passwordSecret
- values: { topics: [{ queues: 4 }] }
  says: /topics/0
- values: { topics: [{ name: orders }], image: { tag: 0.2.0 } }
  says: release 0.3.0 or newer
- values: { backup: { enabled: true } }
  says: need storage.url
- values: { backup: { pause_max: short } }
  says: /backup/pause_max
- values: { storage: { url: "s3://backups" } }
  says: needs storage.secret
- values: { storage: { url: "file:///backups" } }
  says: shared by all pods
- values: { storage: { url: backups } }
  says: /storage/url
- values: { restore: { clusterId: 0123456789abcdef0123456789abcdef, fromNodes: true } }
  says: set only one
- values: { topics: [{ name: t, retention: { "time:365d": null } }] }
  says: time:365d
- values: { users: [{ name: u, "enabled:false": null }] }
  says: enabled:false
- values: { topics: [{ name: t, retention: { time: null } }] }
  says: /retention/time
- values: { topics: [{ name: t, retention: { bytes: 1, "073": null, "741": null, "824": null } }] }
  says: "073"
- values: { users: [{ name: u, rules: null }] }
  says: /users/0/rules
- values: { ids: { user: 0 } }
  says: /ids/user
- values: { jobs: { extraEnv: [{ value: nameless }] } }
  says: /jobs/extraEnv
- values: { monitoring: { alerts: { deadLetters: -1 } } }
  says: /monitoring/alerts/deadLetters
- values: { monitoring: { alerts: { runbookUrl: "https://git.example.com/alerts.md#top" } } }
  says: /monitoring/alerts/runbookUrl
