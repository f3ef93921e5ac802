# Values reused from an older chart that lacks these keys.
upgrade: null
stop: null
audit: null
jobs: null
ids: null
