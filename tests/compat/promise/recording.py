"""Runs in the tree of a release and writes its record into the folder that it is given."""

import sys
import tempfile
import tomllib
from pathlib import Path

from tests.compat.promise import commands, keys, names, records, scenario

MANUAL = ("start", "guides", "reference")
RUNS = 2
"""What only some runs of the scenario show is no promise."""


def main(tree, release, out):
    out.mkdir()
    pages = [tree / "README.md", *(page for part in MANUAL for page in sorted((tree / "docs" / part).glob("*.md")))]
    docs = [page.read_text() for page in pages]
    records.write(out / "python.json", names.promised((tree / "docs/reference/api.md").read_text()))
    records.write(out / "keys.json", keys.described(tree))
    scripts = tomllib.loads((tree / "pyproject.toml").read_text())["project"]["scripts"]
    offered = commands.described(scripts, commands.shown(docs))
    records.write(out / "commands.json", offered)
    for name, module in sys.modules.items():
        if name.partition(".")[0] == "qunfs" and not Path(module.__file__).is_relative_to(tree):
            sys.exit(f"{name} is not that of the release: {module.__file__}")
    runs = []
    for _ in range(RUNS):
        with tempfile.TemporaryDirectory() as place:
            runs.append(scenario.run(Path(place), offered))
    always = [name for name in runs[0] if all(name in run for run in runs)]
    records.write(out / "scenario.json", {name: sorted({*(x for run in runs for x in run[name])}) for name in always})


if __name__ == "__main__":
    main(Path.cwd(), sys.argv[1], Path(sys.argv[2]))
