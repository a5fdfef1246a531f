"""Many clients register at once while nodes die: no id stands for two schemas, and none is lost."""

import rest
from cluster.nodes import Cluster
from crowd import Crowd, check


def test_one_node_is_killed_again_and_again(own_broker):
    registry = rest.of(own_broker)
    crowd = Crowd([registry])
    for part in [0.25, 0.5, 0.75]:
        crowd.wait_for(part)
        own_broker.kill9()
        own_broker.start()
    registry.wait()
    check(registry, crowd.finish())


def test_the_leader_of_three_nodes_is_killed():
    cluster = Cluster(**{"klamm.registry.listeners": "http://127.0.0.1:0"})
    try:
        nodes = {node: rest.of(broker) for node, broker in cluster.nodes.items()}
        crowd = Crowd([*nodes.values()])
        crowd.wait_for(0.3)
        topics = cluster.admin().list_topics("_schemas").topics
        leader = topics["_schemas"].partitions[0].leader
        cluster.nodes[leader].kill9()
        ids = crowd.finish()
        for node, registry in nodes.items():
            if node != leader:
                check(registry, ids)
        cluster.nodes[leader].start()
        check(rest.of(cluster.nodes[leader]), ids)
    finally:
        cluster.remove()


def test_one_of_several_registries_for_one_broker_is_killed(own_broker):
    alone = [own_broker.beside("registry", "--bootstrap-server", own_broker.bootstrap, "--listen", "http://127.0.0.1:0") for _ in range(2)]
    nodes = [rest.of(node) for node in (own_broker, *alone)]
    for node in nodes:
        node.wait()
    crowd = Crowd(nodes, clients=9, schemas=40)
    crowd.wait_for(0.3)
    alone[0].kill9()
    ids = crowd.finish()
    for node in (nodes[0], nodes[2]):
        check(node, ids)
