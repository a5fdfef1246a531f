"""Counts the panels and alerts of others' dashboards that have data, in a real Prometheus that scrapes three brokers.

They are not ours to ship. KLAMM_DASHBOARDS names a folder with these files, at any depth:

- strimzi-kafka.json, strimzi-kafka-exporter.json, prometheus-kafka-rules.yaml and prometheus-kafka-exporter-topic-rules-group.yaml,
  from examples/metrics of Strimzi 1.2 or 1.3;
- kafka_exporter_overview.json, from kafka_exporter.
"""

import json
import os
import re
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
from nodes import Cluster

from broker import quiet_port
from client import eventually

FOLDER = os.environ.get("KLAMM_DASHBOARDS", "")
pytestmark = pytest.mark.skipif(not FOLDER or not shutil.which("prometheus"), reason="it needs Prometheus and KLAMM_DASHBOARDS")

DASHBOARDS = ["strimzi-kafka.json", "strimzi-kafka-exporter.json", "kafka_exporter_overview.json"]
RULES = ["prometheus-kafka-rules.yaml", "prometheus-kafka-exporter-topic-rules-group.yaml"]
# No broker has these series, also with Kafka: the kubelet reports them.
OF_KUBELET = re.compile(r"\b(container|kubelet)_\w+")


def text_of(name):
    return next(Path(FOLDER).rglob(name)).read_text()


def alerts_of(rules):
    """Names and queries. A query may be folded over the lines that are indented deeper than its key."""
    found = re.findall(r"alert: (\w+)\n( +)expr: (?:>-)?(.*(?:\n\2 .*)*)", rules)
    assert len(found) == rules.count("- alert: ")
    return [(name, " ".join(query.split())) for name, _, query in found]


def scrape_configs(cluster):
    """Each broker with the labels that Strimzi's PodMonitor gives a pod."""
    for node in cluster.nodes:
        pod = f"shop-kafka-{node}"
        labels = {"namespace": "data", "container": "kafka", "pod": pod, "kubernetes_pod_name": pod, "instance": pod,
                  "strimzi_io_cluster": "shop", "strimzi_io_name": "shop-kafka", "strimzi_io_component_type": "kafka",
                  "strimzi_io_broker_role": "true"}
        # As a proxy, the admin port is asked for port 9404, which need not be free.
        yield {"job_name": pod, "proxy_url": cluster.admin_url(node), "static_configs": [{"targets": ["127.0.0.1:9404"], "labels": labels}]}


def exporter_config(cluster):
    manual = (Path(__file__).parents[3] / "docs/operate/monitoring.md").read_text()
    job = manual.split("### The dashboard of kafka_exporter")[1].split("```yaml\n")[1].split("```")[0]
    targets = ", ".join(cluster.admin_url(node).split("//")[1] for node in cluster.nodes)
    return re.sub(r"targets: \[.*\]", f"targets: [{targets}]", job)


class Prometheus:
    def __init__(self, folder, config):
        folder.mkdir()
        (folder / "config.yml").write_text(f"global: {{scrape_interval: 1s}}\n{config}")
        self.address = f"127.0.0.1:{quiet_port()}"
        command = ["prometheus", "--config.file=config.yml", "--storage.tsdb.path=data", f"--web.listen-address={self.address}"]
        self.process = subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL)

    def ask(self, query):
        try:
            with urllib.request.urlopen(f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': query})}", timeout=60) as answer:
                return json.load(answer)["data"]["result"]
        except urllib.error.URLError:
            return []

    def choices(self, query, pattern):
        """The values that Grafana offers for a variable."""
        if found := re.fullmatch(r"label_values\((.*), *(\w+)\)", query):
            return {series["metric"][found[2]] for series in self.ask(found[1])}
        rows = (",".join(f'{name}="{value}"' for name, value in series["metric"].items()) for series in self.ask(query.removeprefix("query_result")))
        return {found[1] for row in rows if (found := re.match(pattern.strip("/"), row))}

    def panels(self, dashboard):
        """The queries of each panel, as the dashboard opens. Empty while a variable has no value."""
        values = {}

        def filled(text):
            return re.sub(r"\$(\w+)", lambda name: values.get(name[1], name[0]), text)

        for variable in dashboard["templating"]["list"]:
            if variable["type"] == "query":
                choices = sorted(self.choices(filled(variable["query"]), filled(variable["regex"])))
                if not choices:
                    return []
                values[variable["name"]] = (variable.get("allValue") or f"({'|'.join(choices)})") if variable["includeAll"] else choices[0]
        panels = [panel for panel in dashboard["panels"] if panel["type"] != "row"]
        return [(panel["title"], [filled(target["expr"]) for target in panel["targets"]]) for panel in panels]


def test_every_panel_and_alert_has_data_unless_it_reads_the_jvm_or_the_kubelet(tmp_path, request):
    cluster = Cluster(**{"group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 1})
    request.addfinalizer(cluster.remove)
    strimzis = Prometheus(tmp_path / "strimzi", f"scrape_configs: {json.dumps(list(scrape_configs(cluster)))}")
    exporters = Prometheus(tmp_path / "exporter", exporter_config(cluster))
    for prometheus in (strimzis, exporters):
        request.addfinalizer(prometheus.process.wait)
        request.addfinalizer(prometheus.process.kill)
    for words in ["topic create orders --partitions 3 --replication-factor 3", *(f"produce orders --partition {at}" for at in range(3)),
                  "consume orders --group billing --from-beginning --max-messages 3"]:
        command = [cluster.nodes[1].binary, *words.split(), "--bootstrap", cluster.bootstrap]
        subprocess.run(command, input="a\n", text=True, check=True, stdout=subprocess.DEVNULL, timeout=60)

    alerts = [found for name in RULES for found in alerts_of(text_of(name))]
    # Without its threshold, an alert's query has data in a healthy cluster too.
    groups = [("alerts", strimzis, [(name, [re.sub(r" (>|==|!=) \d+$", "", query)]) for name, query in alerts])]
    for name, prometheus in zip(DASHBOARDS, [strimzis, strimzis, exporters], strict=True):
        dashboard = json.loads(text_of(name))
        groups.append((name, prometheus, eventually(lambda of=prometheus, its=dashboard: of.panels(its), f"the variables of {name}")))
    for name, prometheus, panels in groups:
        left_out = [title for title, queries in panels if any("jvm_" in query or OF_KUBELET.search(query) for query in queries)]
        for title, queries in panels:
            if title not in left_out:
                eventually(lambda of=prometheus, its=queries: all(map(of.ask, its)), f"data for {title} in {name}")
        print(f"{name}: {len(panels) - len(left_out)} of {len(panels)} have data; the JVM's or the kubelet's: {left_out}")
    ends = 'sum(kafka_topic_partition_current_offset{instance="klamm", topic="orders"})'
    eventually(lambda: [series["value"][1] for series in exporters.ask(ends)] == ["3"], "one instance has the partitions of all brokers")
    fenced = "max(kafka_controller_kafkacontroller_fencedbrokercount)"
    assert [series["value"][1] for series in strimzis.ask(fenced)] == ["0"]
    cluster.nodes[3].kill9()
    eventually(lambda: [series["value"][1] for series in strimzis.ask(fenced)] == ["1"], "the killed broker counts as fenced")
