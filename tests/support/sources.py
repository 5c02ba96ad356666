"""The files of the package ``qunfs``, including those behind its symbolic links, which ``Path.rglob`` skips."""

import os
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
LINKED = ("bench", "fuse_client", "server")
"""The folders at the top of a checkout to which ``qunfs`` has links."""


def package_files(top=ROOT):
    """Return all files of ``top / "qunfs"`` but bytecode, by their paths below that folder."""
    files = []
    for folder, subfolders, names in os.walk(top / "qunfs", followlinks=True):
        subfolders[:] = [name for name in subfolders if name != "__pycache__"]
        files += [Path(folder, name) for name in names]
    return sorted(files)


def python_files(top=ROOT):
    """Return the modules among :func:`package_files`."""
    return [path for path in package_files(top) if path.suffix == ".py"]


def headings(page: Path) -> set[str]:
    """Return a page's headings as source files cite them: in lower case, and without what follows in brackets."""
    return set(re.findall(r"^#+ (.+?)(?: \(.*)?$", page.read_text().lower(), re.MULTILINE))
