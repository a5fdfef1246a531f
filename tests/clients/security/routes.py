"""The routes of the HTTP ports, as the source has them, and their table of rights in `routes.txt`."""

import re
from dataclasses import dataclass
from pathlib import Path

from broker import ROOT

TABLE = Path(__file__).with_name("routes.txt")
# The source of each port's routes. No other source may have any.
SOURCES = {
    "admin": ["klamm/src", "platform/console/src"],
    "registry": ["platform/registry/src"],
    "connect": ["platform/connect/runtime/src"],
    "sql": ["platform/sql/src"],
    "proxy": ["platform/proxy/src"],
    "catalog": ["platform/tables/src"],
}
# These files match the segments of a path in place of using a router.
MATCHERS = {
    "proxy": ["platform/proxy/src/routes.rs", "platform/proxy/src/consumer/calls.rs", "platform/proxy/src/v3/*.rs"],
    "catalog": ["platform/tables/src/catalog.rs"],
}
# The console adds these routes in loops.
LOOPS = {'&format!("/{page_path}")': "/topics", '&format!("/{page_path}/{{*rest}}")': "/topics/{topic}", '&format!("/page/{name}")': "/page/main.js"}
METHODS = "get|post|put|patch|delete"


@dataclass(frozen=True, order=True)
class Route:
    port: str
    path: str
    method: str


def read_table() -> dict[Route, dict[str, str]]:
    """For each route, the outcome for each kind of login."""
    header, *rows = (line.split() for line in TABLE.read_text().splitlines() if line and not line.startswith("#"))
    return {Route(port, path, method): dict(zip(header[:-3], cells, strict=True)) for *cells, port, method, path in rows}


def _code(file: Path) -> str:
    return re.sub(r"//.*", "", file.read_text().split("#[cfg(test)]\nmod tests {")[0])


def _until_closed(text: str) -> str:
    """The text up to the parenthesis that closes one which was opened before it."""
    depth = 1
    for index, sign in enumerate(text):
        depth += (sign == "(") - (sign == ")")
        if not depth:
            return text[:index]
    raise ValueError(text[:100])


def routers() -> set[Route]:
    """The routes of all routers. A method is GET where the source does not show it beside the path."""
    found = set()
    for file in [*ROOT.glob("platform/**/src/**/*.rs"), *ROOT.glob("klamm/src/**/*.rs")]:
        if "test" in str(file.relative_to(ROOT)) or "Router" not in (code := _code(file)):
            continue
        ports = [port for port, folders in SOURCES.items() if any(file.is_relative_to(ROOT / folder) for folder in folders)]
        calls = re.finditer(r'\.(?:route|route_service|nest|nest_service)\(\s*(?=["&A-Z]|\w+::)|\(\s*(?="/api/v1/[^"]*",)', code)
        for arguments in (_until_closed(code[call.end() :]) for call in calls):
            assert ports, f"{file} has routes: add its port to SOURCES"
            path, handlers = (part.strip() for part in arguments.split(",", 1))
            if handlers.isidentifier():
                handlers = next(iter(re.findall(rf"let {handlers} = (.*);", code)), handlers)
            if not path.startswith('"') and path not in LOOPS:
                beside = "".join(_code(other) for other in file.parent.rglob("*.rs"))
                path = re.findall(rf'const {path.split("::")[-1]}: &str = (".*");', beside)[0]
            for method in re.findall(rf"\b({METHODS})\(", handlers) or ["get"]:
                found.add(Route(ports[0], LOOPS.get(path, path.strip('"')), method.upper()))
    return found


def patterns_without_row(rows: list[Route]) -> list[str]:
    """The patterns for segments, such as `("GET", ["topics", topic])`, that match no part of any row's path."""
    missing = []
    for port, globs in MATCHERS.items():
        lines = [line.strip() for pattern in globs for file in ROOT.glob(pattern) for line in _code(file).splitlines()]
        arms = [line.split("=>")[0].split(" if ")[0] for line in lines if "=>" in line or re.fullmatch(r'\[.*]', line)]
        patterns = [(arm, segments) for arm in arms for segments in re.findall(r'\[([^][]*"[^][]*)\]', arm)]
        assert len(patterns) > 4, port
        for arm, segments in patterns:
            methods = re.findall(METHODS.upper(), arm)
            literals = [re.findall(r'"([^"]*)"', segment) for segment in segments.split(",") if ".." not in segment]
            expression = "".join(f"/({'|'.join(map(re.escape, texts)) or '[^/]+'})" for texts in literals)
            expression += "(/|$)" if ".." in segments else "$"
            of_port = [row for row in rows if row.port == port or (row.port == "bridge" and port == "proxy")]
            if not any(row.method in (methods or [row.method]) and re.search(expression, row.path) for row in of_port):
                missing.append(f"{port}: {arm}")
    return missing
