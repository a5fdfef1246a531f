"""A plugin of pytest that names each skipped test, in the form that tests/skips.py reads."""

import os


def pytest_terminal_summary(terminalreporter):
    for report in terminalreporter.stats.get("skipped", []):
        _file, _line, reason = report.longrepr
        reason = " ".join(reason.removeprefix("Skipped: ").split())
        terminalreporter.write_line(f"{os.environ['KLAMM_LINE']} {report.nodeid} is skipped: {reason}")
