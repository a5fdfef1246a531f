"""Clients that register the same schemas at the same time, whatever happens to the nodes."""

import http.client
import threading
import time

import rest

SCHEMAS = 100  # each client registers all of them, in an order of its own
PATIENCE_S = 120


class Crowd:
    def __init__(self, nodes, clients=50, schemas=SCHEMAS):
        self.nodes = nodes
        self.schemas = schemas
        self.told = [{} for _ in range(clients)]
        self.failures = []
        self.threads = [threading.Thread(target=self.work, args=(client,)) for client in range(clients)]
        for thread in self.threads:
            thread.start()

    def work(self, client):
        for step in range(self.schemas):
            number = (step * 7 + client * 13) % self.schemas
            answer = self.register(client, number)
            if not answer:
                return
            self.told[client][number] = answer["id"]

    def register(self, client, number):
        deadline = time.monotonic() + PATIENCE_S
        attempt = client
        while True:
            # A client goes on to the next node when one fails, as Confluent's clients do.
            node = self.nodes[attempt % len(self.nodes)]
            try:
                status, answer = node.register(f"subject{number}", schema(number), timeout=10)
            except (OSError, http.client.HTTPException) as error:  # the node is down
                status, answer = 503, error
            if status == 200:
                return answer
            if status < 500 or time.monotonic() > deadline:
                return self.failures.append((client, number, status, answer))
            attempt += 1
            time.sleep(0.05)

    def wait_for(self, part):
        """Until that part of all registrations is done."""
        while sum(map(len, self.told)) < part * len(self.told) * self.schemas and any(t.is_alive() for t in self.threads):
            time.sleep(0.01)

    def finish(self):
        """Waits for all clients, and checks that no id stands for two schemas and that none is lost."""
        for thread in self.threads:
            thread.join()
        assert not self.failures, self.failures[0]
        ids = self.told[0]
        assert all(answers == ids for answers in self.told), "every client is told the same id"
        assert len(set(ids.values())) == self.schemas, "no id stands for two schemas"
        return ids


def schema(number):
    return rest.record((f"field{number}", "int"), name=f"R{number}")


def check(node, ids):
    """A node has all schemas, each once."""
    for number, id in ids.items():
        assert f'"name":"R{number}"' in node.get(f"/schemas/ids/{id}")["schema"]
        assert node.get(f"/subjects/subject{number}/versions") == [1]
