topics:
  - {name: orders, partitions: 1}
  - {name: invoices, partitions: 1}
  - {name: dlq.orders, partitions: 1}
