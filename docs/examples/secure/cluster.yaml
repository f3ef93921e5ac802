topics:
  - {name: secure-orders, type: normal}
  - {name: secure-salaries, type: normal}
consumer_groups:
  - {name: secure-billing}
users:
  # Anything that no rule allows is denied, so this user cannot use secure-salaries.
  - name: shop
    password_env: SHOP_PASSWORD
    rules:
      - {resource: "Topic:secure-orders", actions: [Pub, Sub], decision: allow}
      - {resource: "Group:secure-billing", actions: [Sub], decision: allow}
