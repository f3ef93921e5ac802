# Ids from the platform, and the same additions to every pod.
ids: { fromPlatform: true }
topics: [{ name: orders }]
node: &pod
  nodeSelector: { pool: messaging }
  tolerations: [{ key: dedicated, operator: Exists }]
  podAnnotations: { sidecar.istio.io/inject: "false" }
  podLabels: { example.com/team: messaging }
  extraEnv: [{ name: NO_PROXY, value: .svc }]
  extraVolumeMounts: [{ name: scratch, mountPath: /scratch }]
  extraVolumes: [{ name: scratch, emptyDir: {} }]
controller: *pod
jobs:
  <<: *pod
  annotations: { example.com/owner: messaging }
