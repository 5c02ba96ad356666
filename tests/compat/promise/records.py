"""The files in ``releases``: JSON objects with one entry on each line."""

import json
from pathlib import Path

FOLDER = Path(__file__).parent / "releases"
RELEASES = sorted(each.name for each in FOLDER.glob("*"))


def read(release, part):
    return json.loads((FOLDER / release / f"{part}.json").read_text())


def write(path, entries):
    lines = [f"{json.dumps(name)}: {json.dumps(entry)}" for name, entry in entries.items()]
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")
