"""All processes of one run, and what is kept of them after a failure."""

import json
import shutil
import time
from contextlib import ExitStack

import topology
from applications import Supervisor
from audit import Audit
from databases import Server
from disk_image import DiskImage
from hazard_audit import HazardAudit
from klamm_site import KlammSite
from long_stores import Engine, Seaweed
from planted_losses import PlantedLosses
from relay import Relay
from services import PostgresService, RedisService
from shop import Shop
from shop_audit import ShopAudit
from transfers import Bank


class Pipeline(ExitStack):
    def __init__(self, plan, folder):
        super().__init__()
        self.plan = plan
        self.folder = folder
        self.servers = []
        # The primary comes first.
        self.sites = []
        self.applications = []
        self.audit = None
        self.shop_audit = None
        self.hazard_audit = None

    @property
    def site(self):
        return self.sites[0]

    @property
    def standby(self):
        return self.sites[1]

    def start(self):
        self.postgres = PostgresService(self.own, is_replicated=self.plan.has_any("postgres-switch", "postgres-failover"))
        self.redis = RedisService(self.own, may_crash=self.plan.has_any("redis-failover"))
        self.clickhouse = Engine(self.folder / "clickhouse")
        self.s3 = self.own(Seaweed())
        self.clickhouse_relay = self.own(Relay(lambda: self.clickhouse.port))
        self.s3_relay = self.own(Relay(lambda: self.s3.port))
        self.tables_relay = self.own(Relay(lambda: self.s3.port))
        self.registry_relay = self.own(Relay(lambda: self.site.port("registry")))
        self._start_site("east")
        if self.plan.has_any("standby-switch", "standby-failover"):
            self._start_site("west")
            self.standby.klamm("standby", "create", "--from", self.site.bootstrap)
        self.bank = self.own(Bank(self.postgres, self.plan))
        self.audit = Audit(self, topology.define(self))
        self.losses = PlantedLosses(self)
        self.bank.start()
        self.hazard_audit = self.own(HazardAudit(self))
        self.hazard_audit.start()
        if self.plan.migrations:
            self.shop_audit = ShopAudit(self, self.own(Shop(self.postgres, self.plan)))
            self.shop_audit.start()

    def own(self, resource):
        """Removes the resource at the end of the run."""
        self.callback(resource.remove)
        if isinstance(resource, Server):
            self.servers.append(resource)
        return resource

    def supervise(self, program, argument):
        log = self.folder / f"{program.__name__}-{len(self.applications)}.log"
        self.applications.append(self.own(Supervisor(program, lambda: self.site.bootstrap, argument, log)))

    def move_clients_to_standby(self):
        self.sites.reverse()
        self.registry_relay.reset()
        for application in self.applications:
            application.kill()

    def note(self, event):
        """In UTC, as the nodes' logs are."""
        line = f"{time.strftime('%T', time.gmtime())} {event}"
        print(line, flush=True)
        with open(self.folder / "events.log", "a") as log:
            print(line, file=log)

    def keep_evidence(self, folder):
        for log in self.folder.glob("*.log"):
            shutil.copy(log, folder)
        for server in self.servers:
            shutil.copy(server.dir / "log", folder / f"{type(server).__name__}-{server.port}.log")
        for site in self.sites:
            for number, node in site.nodes.items():
                shutil.copy(node.log, folder / f"{site.name}-{number}.log")
        destinations = self.audit.destinations if self.audit else []
        hazards = self.hazard_audit.all_copies if self.hazard_audit else []
        for destination in [*destinations, *(copy for each in hazards for copy in each.copies)]:
            if not destination.is_right():
                (folder / f"{destination.name}.diff").write_text(destination.describe(rows_shown=None) + "\n")
        states = {
            "health": lambda: self.site.problems(),
            "accounts": lambda: list(self.site.accounts().items()),
            "connectors": lambda: self.site.connect("GET", "/connectors?expand=status"),
            "queries": lambda: [self.site.sql(f"EXPLAIN {query};") for query in self.site.query_ids()],
            "groups": lambda: self.site.klamm("group", "list", "--internal").splitlines(),
        }
        if len(self.sites) > 1:
            states["standby"] = lambda: [self.standby.standby_status(), self.standby.problems()]
        for name, ask in states.items():
            try:
                state = ask()
            except Exception as error:  # noqa: BLE001 (it must not hide the failure)
                state = repr(error)
            (folder / f"{name}.json").write_text(json.dumps(state, indent=1))

    def _start_site(self, name):
        disks = {}
        if self.plan.has_any("power-cut", "full-disk"):
            disks = {number: self.own(DiskImage(self.folder / f"{name}-{number}")) for number in range(1, self.plan.nodes + 1)}
        self.sites.append(self.own(KlammSite(name, self.plan, disks, self.tables_relay.url)))
        self.sites[-1].wait_until_in_sync()
