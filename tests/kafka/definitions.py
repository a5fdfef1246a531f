"""Unpacks Kafka's message definitions from its jars: definitions.py JARS OLD_JARS FOLDER

FOLDER gets every definition of the release in JARS. From the older release in OLD_JARS it gets those requests,
responses and headers that have versions which the newer one has removed.
"""

import re
import sys
import zipfile
from pathlib import Path

DEFINITION = re.compile(r"(common/)?(message|metadata)/[^/]+\.json")


def definitions(jars):
    """The text of each definition by the name of its file."""
    found = {}
    for jar in sorted(Path(jars).glob("kafka*.jar")):
        with zipfile.ZipFile(jar) as archive:
            found |= {Path(name).name: archive.read(name) for name in archive.namelist() if DEFINITION.fullmatch(name)}
    return found


def lowest_version(text):
    """Infinite for a message without versions."""
    found = re.search(rb'"validVersions":\s*"(\d+)', text)
    return int(found[1]) if found else float("inf")


def main(jars, old_jars, folder):
    current = definitions(jars)
    removed = {
        name: text
        for name, text in definitions(old_jars).items()
        if re.search("Request|Response", name) and name in current and lowest_version(text) < lowest_version(current[name])
    }
    # Where two definitions end with the same version, the reader prefers the folder whose name comes first.
    for release, files in (("current", current), ("removed", removed)):
        Path(folder, release).mkdir()
        for name, text in files.items():
            Path(folder, release, name).write_bytes(text)


if __name__ == "__main__":
    main(*sys.argv[1:])
