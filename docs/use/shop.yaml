# A small shop: klamm dev --seed docs/use/shop.yaml, from the project's folder.

topics:
  - name: events
    partitions: 3
  - name: purchases
    config: {retention.ms: 86400000}

schemas:
  - subject: purchases-value
    schema:
      type: record
      name: Purchase
      fields:
        - {name: user_id, type: long}
        - {name: product, type: string}
        - {name: amount, type: double}

records:
  - {topic: events, key: ada, value: {user_id: 123, action: login}, headers: {source: web}}
  - {topic: events, key: ada, value: {user_id: 123, action: search}}
  - {topic: events, key: grace, value: {user_id: 456, action: login}}
  # These become Avro, since their topic has a schema.
  - {topic: purchases, key: ada, value: {user_id: 123, product: lamp, amount: 24.5}}
  - {topic: purchases, key: grace, value: {user_id: 456, product: desk, amount: 180}}
  - {topic: purchases, key: ada, value: {user_id: 123, product: bulb, amount: 3.25}}

groups:
  - {name: billing, topic: purchases, offset: 1}

programs: ../../platform/connect/examples/programs

connectors:
  - name: readme
    config: {connector.class: ProgramSource, program: lines.py, file: README.md, topic: readme}

sql: |
  CREATE STREAM purchases WITH (KAFKA_TOPIC='purchases', VALUE_FORMAT='AVRO');
  CREATE TABLE spending AS SELECT user_id, SUM(amount) AS total FROM purchases GROUP BY user_id;
