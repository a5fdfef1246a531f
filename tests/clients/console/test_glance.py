"""Records and charts at a glance: columns, the marks of transactions, a topic's header, axes, and lines that do not wrap."""

import json
import shutil
import signal
import subprocess
from base64 import b64encode
from contextlib import contextmanager

import pytest
from playwright.sync_api import expect
from repeats import with_repeats
from test_console import choose
from test_data import exported

from client import eventually

# The texts that take more than one line, and the rows of controls that do. Prose and code may.
WRAPPED = """() => {
  const isBroken = (boxes) => boxes.some((box) => box.top >= boxes[0].bottom - 2);
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  const found = [];
  while (walker.nextNode()) {
    const parent = walker.currentNode.parentElement;
    if (!parent.closest("#rail, .head, .tools, .figures, .chart, .node, .titles, summary, th, td") || parent.closest("td > .mono.small")) continue;
    const range = document.createRange();
    range.selectNode(walker.currentNode);
    if (isBroken([...range.getClientRects()])) found.push(walker.currentNode.data);
  }
  const rows = [...document.querySelectorAll(".head, .tools.row, .tools .row, .figures")];
  const broken = rows.filter((row) => isBroken([...row.children].map((child) => child.getBoundingClientRect()).filter((box) => box.width)));
  return [...found, ...broken.map((row) => row.textContent)];
}"""


def test_fields_become_columns_with_all_their_digits(console, open_page, picture):
    values = [
        '{"id": 12345678901234567890, "user": {"name": "Z\\u00fcrich"}, "a,b": "<b>bold</b>", "lines": [{"n": 1}]}',
        json.dumps({"schema": {"type": "struct"}, "payload": {"id": 2, "user": {"name": None}}}),
        json.dumps({"id": 3, "note": "x" * 5000, "user": {"name": "behind the cut"}}),
        "plain words",
    ]
    console.klamm("produce", "columns", given="\n".join(values) + "\n")
    page = open_page(f"{console.url}/topics/columns?from=start")
    window = choose(page, "Columns")
    expect(window.locator("label")).to_have_text(["id", "user.name", "`a,b`", "lines", "note"])
    window.get_by_label("note").uncheck()
    window.get_by_role("button", name="Show").click()
    expect(page.locator(".titles .fields > *")).to_have_text(["id", "user.name", "`a,b`", "lines"])
    page.reload()
    first = ["12345678901234567890", "Zürich", "<b>bold</b>", '[{"n": 1}]']
    expect(page.locator(".record .fields > *")).to_have_text([*first, "2", "null", "–", "–", "3", "…", "…", "…"])
    expect(page.locator(".record").last).to_contain_text("plain words")
    picture(page, "columns")

    console.klamm("topic", "create", "packed")
    record = {"key": '{"shop": 7}', "value_base64": b64encode(b"\x81\xa1n\x05").decode()}
    assert page.request.post(f"{console.url}/api/v1/topics/packed/records", data=record).ok
    page.goto(f"{console.url}/topics/packed?value_decoder=msgpack&columns=@key.shop,n")
    expect(page.locator(".record .fields > *")).to_have_text(["7", "5"])


def test_only_long_columns_are_cut(console, open_page):
    value = {"Id": "TAG123", "Idx": 1400, "Val": 17.12, "Qual": 1, "big": 9007199254740993, "a": "a" * 90, "b": "b" * 90, "c": "c" * 90}
    console.klamm("produce", "narrow", "--key", "k1", given=json.dumps(value))
    page = open_page(f"{console.url}/topics/narrow?columns={','.join(value)}")
    page.set_viewport_size({"width": 1366, "height": 768})
    expect(page.locator(".record .fields > *")).to_have_count(8)
    cut = "(cells) => cells.filter((cell) => cell.scrollWidth > cell.clientWidth).map((cell) => cell.textContent)"
    assert page.locator(".titles > *, summary > *, .fields > *").evaluate_all(cut) == [value["a"], value["b"], value["c"]]


def test_the_filter_and_the_search_find_a_key_as_its_row_shows_it(console, open_page):
    start = (1_781_524_800_000).to_bytes(8, "big")
    for value, key in [("number", (123).to_bytes(8, "big")), ("window", b"ann" + start), ("both", (456).to_bytes(8, "big") + start)]:
        console.klamm("produce", "keys", "--key", key.hex(), "--key-encoding", "hex", given=value)
    page = open_page(console.url)
    for asked, value in [("filter=@key=123", "number"), ("filter=@key=ann", "window"), ("filter=@key>200", "both"), ("search=456", "both")]:
        page.goto(f"{console.url}/topics/keys?{asked}")
        expect(page.locator(".record .value .mono")).to_have_text([value])


@contextmanager
def transaction(console, page, value):
    """A transaction with one record. It is committed at the end, unless the producer was interrupted."""
    command = ["kcat", "-P", "-b", console.broker.bootstrap, "-t", "payments", "-X", f"transactional.id={value}"]
    command += ["-X", "transaction.timeout.ms=900000"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as producer:
        # kcat reads its input in blocks, and skips empty lines.
        print(value + "\n" * 4096, file=producer.stdin, flush=True)
        eventually(lambda: page.request.get(f"{console.url}/api/v1/topics/payments/records?isolation=read_uncommitted&search={value}").json()["records"], value)
        yield producer


@pytest.mark.skipif(not shutil.which("kcat"), reason="kcat is not installed")
def test_records_of_aborted_and_open_transactions_are_marked(console, open_page, picture):
    console.klamm("produce", "payments", given="plain\n")
    page = open_page(console.url)

    def commit_one_and_abort_one(when):
        with transaction(console, page, f"paid-{when}"):
            pass
        with transaction(console, page, f"refused-{when}") as producer:
            producer.send_signal(signal.SIGINT)

    commit_one_and_abort_one("before")
    with transaction(console, page, "waiting"):
        # These end above the last stable offset, where a broker lists no aborted transactions.
        commit_one_and_abort_one("after")
        page.goto(f"{console.url}/topics/payments?from=start")
        rows = page.locator(".record .value")
        expect(rows).to_have_text(["textplain", "textpaid-before"])
        assert [record["value"] for record in json.loads(exported(page, "json"))] == ["plain", "paid-before"]
        page.get_by_label("Isolation level").select_option("read_uncommitted")
        texts = ["plain", "paid-before", "refused-beforeaborted", "waitingopen transaction", "paid-after", "refused-afteraborted"]
        expect(rows).to_have_text([f"text{text}" for text in texts])
        picture(page, "transactions")
        problems = [record["problem"] for record in json.loads(exported(page, "json"))]
        assert problems == [None, None, "transaction_aborted", "transaction_open", None, "transaction_aborted"]
    expect(rows.nth(3)).to_have_text("textwaiting", timeout=60_000)


def test_a_topic_s_header_has_its_retention_and_cleanup_policy(console, open_page):
    page = open_page(console.url)
    for name, settings, text in [
        ("kept-default", [], "retention: 7 days · cleanup policy: delete"),
        ("kept-always", ["retention.ms=-1"], "retention: unlimited · cleanup policy: delete"),
        ("kept-keys", ["cleanup.policy=compact"], "retention: latest record per key · cleanup policy: compact"),
        ("kept-both", ["cleanup.policy=compact,delete", "retention.bytes=5000000"], "7 days or 5\u202fMB per partition · cleanup policy: compact, delete"),
    ]:
        console.klamm("topic", "create", name, *(f"--config={setting}" for setting in settings))
        page.goto(f"{console.url}/topics/{name}")
        expect(page.locator(".head")).to_contain_text(text)


def test_a_chart_has_a_value_axis_that_its_line_fits(console, open_page):
    console.klamm("produce", "charted", given="a\n" * 150)
    page = open_page(f"{console.url}/topics/charted/traffic")
    chart = page.locator(".chart", has_text="Records per 5 minutes")
    expect(chart.locator(".axis > *")).to_have_text(["160", "80", "0"])
    height = chart.locator("polyline").evaluate("(line) => line.getBBox().height / line.ownerSVGElement.viewBox.baseVal.height")
    assert height == pytest.approx(150 / 160, abs=0.01)


@pytest.mark.parametrize("locale", with_repeats(["en-GB", "fr-FR"], "en-GB"))
def test_nothing_wraps_at_1366_pixels(console, open_page, locale, request):
    topic = f"payments.eu-west.{locale}"
    console.klamm("topic", "create", topic, "--partitions", "12", "--config", "retention.bytes=1073741824")
    console.klamm("produce", topic, given='{"user_id": 1}\n' * 1200)
    group = f"settlement-{locale}"
    command = [console.broker.binary, "consume", topic, "--group", group, "--from-beginning", "--bootstrap-server", console.broker.bootstrap]
    member = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    request.addfinalizer(member.wait)
    request.addfinalizer(member.terminate)
    page = open_page(console.url, locale=locale)
    page.set_viewport_size({"width": 1366, "height": 768})
    eventually(lambda: page.request.get(f"{console.url}/api/v1/groups/{group}").json().get("partitions"), "the member has its partitions")
    views = ["", "?time=0", "?partition=0&offset=0", "?from=now", "/traffic", "/partitions", "/groups"]
    lists = ["/", "/pipeline", "/topics?search=payments", "/groups?search=settlement", f"/groups/{group}"]
    for place in [*lists, *(f"/topics/{topic}{view}" for view in views)]:
        page.goto(console.url + place)
        expect(page.locator("main h1")).to_be_visible()
        assert page.evaluate(WRAPPED) == [], place
