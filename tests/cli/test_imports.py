"""Commands import lazily, so that they start quickly.  Daemons do not, so that an upgrade cannot mix two releases."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import qunfs

HEAVY_LIBRARIES = {
    *("babel", "blake3", "cryptography", "lmdb", "matplotlib", "msgspec", "prometheus_client", "psutil", "pyfuse3"),
    *("rich", "sqlite3", "ssl", "tomlkit", "trio"),
}
HEAVY_PARTS = {
    *("admin", "api", "client", "cluster", "fuse_client", "maintenance", "nfs", "nfsd", "objects", "server"),
    *("bench.cells", "bench.jobs", "bench.measure"),
}
LAZY = re.compile(r"^lazy (?:from|import) (\w+)", re.MULTILINE)
HELP = """
import atexit, sys
from qunfs.cli.main import main
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
main()
"""


@pytest.mark.full
def test_help_loads_only_what_describes_the_commands():
    """If this fails, see ``python -X importtime``.  Dataclasses and typer evaluate the lazy names in annotations."""
    done = subprocess.run([sys.executable, "-c", HELP, "--help"], capture_output=True, text=True, check=True)
    loaded = set(done.stderr.split())
    assert {"qunfs.cli.mount", "qunfs.bench.commands.compare"} <= loaded
    assert loaded & {*HEAVY_LIBRARIES, *(f"qunfs.{part}" for part in HEAVY_PARTS)} == set()


def test_the_code_of_daemons_imports_only_the_standard_library_lazily():
    """The import contracts keep daemons from importing the packages that are exempt, but for ``host``."""
    top = Path(qunfs.__file__).parent
    files = [Path(folder, name) for folder, _, names in os.walk(top, followlinks=True) for name in names]
    lazy = {
        file.relative_to(top).parts[0]
        for file in files
        if file.suffix == ".py" and set(LAZY.findall(file.read_text())) - sys.stdlib_module_names
    }
    assert lazy == {"__init__.py", "bench", "cli", "host"}
