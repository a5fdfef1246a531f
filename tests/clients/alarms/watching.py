"""A broker as its operators see it: by its metrics, its readiness, `klamm doctor`, and the alerts of a real Prometheus."""

import json
import re
import shutil
import subprocess
import urllib.request
from contextlib import contextmanager

import broker as brokers
import pytest
from client import eventually

PORTS = {f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("admin", "sql", "connect")}


def ask(url, body=None, method=None):
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return answer.read().decode()


def logged(log, pattern):
    return eventually(lambda: re.findall(pattern, log.read_text(errors="replace")), f"{pattern} in {log}")[-1]


@contextmanager
def running(command, log):
    if not shutil.which(command[0]):
        pytest.skip(f"{command[0]} is not installed")
    with open(log, "w") as out:
        process = subprocess.Popen(command, stdout=out, stderr=out, cwd=log.parent)
    try:
        yield
    finally:
        process.kill()
        process.wait()


@contextmanager
def started(enter=(), **settings):
    broker = brokers.Klamm(0, enter, **{**PORTS, **settings})
    try:
        yield Watched(broker)
    finally:
        broker.remove()


class Watched:
    def __init__(self, broker):
        self.broker = broker
        self.admin = self.url("admin")
        self.health_path = "/health/ready"

    def url(self, part):
        return self.broker.url(part, "http")

    def klamm(self, words, given=""):
        command = [self.broker.binary, *words.split(), "--bootstrap-server", self.broker.bootstrap]
        subprocess.run(command, input=given, text=True, check=True, stdout=subprocess.DEVNULL, timeout=60)

    def metric(self, series):
        found = re.search(rf"^{re.escape(series)} (\S+)$", ask(f"{self.admin}/metrics"), re.MULTILINE)
        return found and float(found[1])

    def problem(self, name):
        problems = json.loads(ask(f"{self.admin}{self.health_path}"))["problems"]
        return next((one for one in problems if one["name"] == name), None)

    def raises(self, name, words):
        """Readiness and the doctor name the problem in these words, and its alert fires."""
        problem = eventually(lambda: self.problem(name), f"{name} in the readiness", seconds=120)
        assert words in problem["problem"]
        command = [self.broker.binary, "doctor", "--override", f"klamm.admin.listeners={self.admin}"]
        doctor = lambda: subprocess.run(command, capture_output=True, text=True, timeout=60).stdout
        # The broker keeps its answer to the doctor for a moment.
        eventually(lambda: words in doctor(), f"{name} from the doctor")
        with self.prometheus() as firing:
            alert = eventually(lambda: firing().get(name), f"the alert {name}")
        # The alert does not change with the cause of a lag, since that would start its waiting time again.
        assert "klamm group lag" in alert["advice"] if "cause" in problem else alert["advice"] == problem["advice"]

    def clears(self, name):
        eventually(lambda: not self.problem(name), f"the end of {name}")

    @contextmanager
    def prometheus(self):
        """With the rules that are shipped, but without their waiting times, which `promtool test rules` checks."""
        shipped, here = brokers.ROOT / "packaging/prometheus", self.broker.dir
        (here / "alerts.yml").write_text(re.sub(r" +for: .*\n", "", (shipped / "alerts.yml").read_text()))
        config = (shipped / "prometheus.yml").read_text().replace("15s", "1s")
        (here / "prometheus.yml").write_text(config.replace("localhost:9644", self.admin.removeprefix("http://")))
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address=127.0.0.1:0"]
        log = here / "prometheus.log"
        with running(command, log):
            logged(log, "ready to receive web requests")
            address = logged(log, r'msg="Listening on" address=(\S+)')

            def firing():
                alerts = json.loads(ask(f"http://{address}/api/v1/alerts"))["data"]["alerts"]
                return {one["labels"]["alertname"]: one["annotations"] for one in alerts if one["state"] == "firing"}

            yield firing
