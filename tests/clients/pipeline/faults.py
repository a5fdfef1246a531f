"""The faults. Each strikes under load, and returns once its cause is gone. None restarts a connector or a query."""

import time
from functools import partial

from audit import POLL_SECONDS, STALL_SECONDS
from stores import Journal, Topic

from client import eventually


def let_it_last(dice, most_seconds=5):
    time.sleep(dice.uniform(1, most_seconds))


def wait_until(check, what):
    """For checks that cost too much to repeat at once."""

    def check_after_pause():
        time.sleep(POLL_SECONDS)
        return check()

    return eventually(check_after_pause, what, 120)


def choose_nodes(pipeline, dice, count=1):
    numbers = dice.sample(list(pipeline.site.nodes), count)
    pipeline.note(f"  nodes {numbers} of {pipeline.site.name}")
    return numbers


def kill(pipeline, dice):
    """One node or all, and a client."""
    nodes = [pipeline.site.nodes[number] for number in choose_nodes(pipeline, dice, dice.choice([1, pipeline.plan.nodes]))]
    dice.choice(pipeline.applications).kill()
    for node in nodes:
        node.kill9()
    let_it_last(dice)
    for node in nodes:
        node.start()


def pause(pipeline, dice):
    """Often longer than the ten seconds after which tasks move."""
    [number] = choose_nodes(pipeline, dice)
    pipeline.site.pause(number)
    let_it_last(dice, 25)
    pipeline.site.resume(number)


def power_cut(pipeline, dice):
    """A cluster has to survive that of one node, and that of all if it syncs each record."""
    site = pipeline.site
    numbers = choose_nodes(pipeline, dice, pipeline.plan.nodes if pipeline.plan.synced else 1)
    for number in numbers:
        site.pause(number)
    for number in numbers:
        site.disks[number].write_back(pipeline.plan.dice(f"write back {dice.random()}"))
        site.disks[number].cut_power()
        site.nodes[number].kill9()
    let_it_last(dice)
    for number in numbers:
        site.disks[number].restore_power()
        site.nodes[number].start()


def full_disk(pipeline, dice):
    [number] = choose_nodes(pipeline, dice)
    disk = pipeline.site.disks[number]

    def is_full():
        disk.fill()
        return any(problem["name"] == "KlammLogDirFull" for problem in pipeline.site.problems())

    wait_until(is_full, "/health reports the full disk")
    let_it_last(dice, 15)
    disk.make_room()


def backlog(pipeline, dice):
    """Queries and sinks are paused for over an hour of event time, and resume in any order."""
    site = pipeline.site
    transfers = Topic(pipeline, "bank.public.transfers")
    sinks = sorted(name for name, status in site.statuses().items() if status["type"] == "sink")
    queries = site.query_ids()
    for sink in sinks:
        site.connect("PUT", f"/connectors/{sink}/pause")
    for query in queries:
        site.sql(f"PAUSE {query};")
    captured = len(transfers.records())
    pipeline.bank.burst(dice.randint(500, 800))
    wait_until(lambda: len(transfers.records()) > captured + 450, "the backlog is in its topic")
    for name in dice.sample(sinks + queries, len(sinks + queries)):
        if name in sinks:
            site.connect("PUT", f"/connectors/{name}/resume")
        else:
            site.sql(f"RESUME {name};")


def compaction(pipeline, dice):
    """All compacted topics, the internal ones too, are compacted from now on. A sink is behind meanwhile."""
    site = pipeline.site
    accounts = Topic(pipeline, "bank.public.accounts")
    positions = lambda: {(record.partition(), record.offset()) for record in accounts.records()}
    sink = dice.choice(["postgres-accounts", "redis-accounts"])
    site.connect("PUT", f"/connectors/{sink}/pause")
    earlier = positions()
    pipeline.bank.burst(50)
    unread = wait_until(lambda: positions() - earlier, "further changes are captured")
    site.alter_compacted_topics({"segment.ms": "3000", "min.cleanable.dirty.ratio": "0.01"})
    wait_until(lambda: unread - positions(), "records are compacted away before the sink has read them")
    site.alter_compacted_topics({"segment.ms": "10000"})
    site.connect("PUT", f"/connectors/{sink}/resume")


def lost_response(pipeline, _dice):
    """Each of the other systems carries out a write, and Klamm does not learn of it."""
    writes = {
        b"COMMIT": pipeline.postgres.sink_relay,
        b"XADD": pipeline.redis.master.relay,
        b'"receipt":': pipeline.clickhouse_relay,
        b"PUT /": pipeline.s3_relay,
        # The head of one of the bank's tables, which commits its rows.
        rb"PUT /\S*bank\S*/head ": pipeline.tables_relay,
    }
    for marker, relay in writes.items():
        relay.lose_response_to(marker)
    for marker, relay in writes.items():
        eventually(lambda relay=relay: relay.has_lost_response, f"a request with {marker}", 120)


def outage(pipeline, _dice):
    """The other systems take no rows for so long that `/health` has to name their destinations."""
    relays = [pipeline.postgres.sink_relay, pipeline.clickhouse_relay, pipeline.s3_relay, pipeline.tables_relay]
    for relay in relays:
        relay.is_silent = True
    # Sentinel would replace a silent master, so this one is full.
    pipeline.redis.master.client.config_set("maxmemory", 1)
    audit = pipeline.audit
    stopped = [destination for destination in audit.destinations if not isinstance(destination.store, Topic | Journal)]

    def have_stalled():
        audit.poll([destination for destination in stopped if destination.stalled_since is None])
        return all(destination.stalled_since is not None for destination in stopped)

    # A write that was on its way may still arrive.
    time.sleep(4 * POLL_SECONDS)
    audit.poll(stopped)
    wait_until(have_stalled, "the destinations stand still")
    for destination in sorted(stopped, key=lambda destination: destination.stalled_since):
        time.sleep(max(0, destination.stalled_since + STALL_SECONDS - time.monotonic()))
        audit.poll([destination])
        assert destination.is_overdue(), f"the outage has not stopped {destination.name}"
    pipeline.redis.master.client.config_set("maxmemory", 0)
    for relay in relays:
        relay.reset()


def postgres_failover(pipeline, dice, is_planned):
    pipeline.postgres.end_primary(is_planned, pipeline.hazard_audit.give_up_slots)
    let_it_last(dice)
    pipeline.postgres.promote()


def redis_failover(pipeline, _dice, is_planned):
    pipeline.redis.fail_over(is_planned)


def standby_switch(pipeline, _dice):
    pipeline.standby.klamm("standby", "sync")
    pipeline.standby.klamm("standby", "switch", "--execute")
    pipeline.move_clients_to_standby()


def standby_failover(pipeline, dice):
    """The primary is lost at some time after a cut, and returns as the standby."""
    lost = pipeline.site
    appending = [destination for destination in pipeline.audit.destinations if destination.repeats_after_cut]

    def are_read():
        pipeline.audit.poll(appending)
        return not any(destination.read_error for destination in appending)

    # The cut has to have the offsets of the rows that they have now.
    wait_until(are_read, "the appending sinks' rows can be read")
    committed = lambda: {offset for destination in appending for offset in lost.sink_offsets(destination.name)}
    earlier = committed()
    wait_until(lambda: committed().isdisjoint(earlier), "the appending sinks commit in each partition")
    pipeline.standby.klamm("standby", "sync")
    let_it_last(dice)
    for node in lost.nodes.values():
        node.kill9()
    with pipeline.postgres.connect() as connection:
        for destination in appending:
            destination.allow_repeats_since_refresh(connection)
    pipeline.standby.klamm("standby", "failover", "--execute")
    pipeline.move_clients_to_standby()
    let_it_last(dice, 15)
    for node in lost.nodes.values():
        node.start()
    wait_until(lambda: lost.standby_status().get("role") == "standby", "the old primary is the standby")


# A switch is planned, and a failover follows a crash.
FAULTS = {
    "kill": kill,
    "pause": pause,
    "power-cut": power_cut,
    "full-disk": full_disk,
    "backlog": backlog,
    "compaction": compaction,
    "lost-response": lost_response,
    "outage": outage,
    "postgres-switch": partial(postgres_failover, is_planned=True),
    "postgres-failover": partial(postgres_failover, is_planned=False),
    "redis-switch": partial(redis_failover, is_planned=True),
    "redis-failover": partial(redis_failover, is_planned=False),
    "standby-switch": standby_switch,
    "standby-failover": standby_failover,
}
