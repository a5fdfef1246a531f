"""Connect over TLS: from PostgreSQL to Redis, with the schemas in a registry with https."""

import subprocess

import broker as brokers
from databases import Postgres, Redis
from test_connect import beside_connect, eventually, seed
from worker import read


def test_rows_travel_over_encrypted_connections_alone(tmp_path):
    subprocess.run([brokers.klamm_binary(), "tls", "new", "--dir", tmp_path], check=True, capture_output=True)
    authorities = str(tmp_path / "ca.pem")
    port = brokers.quiet_port()
    servers = []
    try:
        klamm, connect = beside_connect(**{
            "klamm.registry.listeners": f"https://127.0.0.1:{port}",
            "klamm.http.keystore.location": tmp_path / "broker.pem",
        })
        servers.append(klamm)
        servers += [postgres := Postgres(tmp_path), redis := Redis(tmp_path)]
        postgres.sql("CREATE TABLE users (id serial PRIMARY KEY, name text); INSERT INTO users (name) VALUES ('Ada')")
        avro = {
            "value.converter": "io.confluent.connect.avro.AvroConverter",
            # Nothing answers at the first address.
            "value.converter.schema.registry.url": f"https://127.0.0.1:{brokers.quiet_port()},https://127.0.0.1:{port}",
            "value.converter.schema.registry.ssl.truststore.location": authorities,
        }
        url = f"jdbc:postgresql://127.0.0.1:{postgres.port}/monapp"
        settings = {**seed(postgres), "table.whitelist": "users", "transforms": "key", **avro,
                    "transforms.key.type": "org.apache.kafka.connect.transforms.ValueToKey", "transforms.key.fields": "id"}
        connect.ask("PUT", "/connectors/out/config", {**settings, "connection.url": f"{url}?sslmode=disable"})
        connect.wait_for("out", "FAILED", trace="no pg_hba.conf entry")
        connect.ask("PUT", "/connectors/out/config", {**settings, "connection.url": f"{url}?sslmode=verify-full"})
        connect.wait_for("out", "FAILED", trace="certificate")
        trusting = f"{url}?sslmode=verify-full&sslrootcert={authorities}"
        connect.ask("PUT", "/connectors/out/config", {**settings, "connection.url": trusting})
        assert read(klamm.bootstrap, "postgres-users", 1)[0].value()[0] == 0, "Avro with the id of its schema"

        into = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "topics": "postgres-users",
                "redis.uri": f"rediss://127.0.0.1:{redis.port}", "redis.cacert": authorities, "redis.type": "HASH",
                "transforms": "key", "transforms.key.type": "org.apache.kafka.connect.transforms.ExtractField$Key",
                "transforms.key.field": "id", **avro}
        connect.ask("PUT", "/connectors/in/config", into)
        eventually(lambda: redis.ask("HGET", "postgres-users:1", "name"), "Ada")
    finally:
        for server in reversed(servers):
            server.remove()
