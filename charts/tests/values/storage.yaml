# Async flush, and volumes that are deleted with their pods.
storage: { flush: async, uncachedReadBytes: 2097152, retentionHours: 24, retentionBytes: 50000000000, usedPercentMax: 90 }
volumes: { whenDeleted: Delete, whenScaled: Delete }
node: { volume: { size: 500Gi, storageClass: fast } }
controller: { volume: { size: 2Gi, storageClass: fast } }
