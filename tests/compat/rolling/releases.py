"""These are the releases that tests run side by side: the previous one, this checkout, and an imagined next one.

``python -m tests.compat.rolling.releases COMMIT`` makes that commit the previous release.  That is done once at each
release, and never to get a test to pass.  The source is kept as an archive, so that a shallow clone has it too.
"""

import argparse
import io
import lzma
import os
import re
import shutil
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path

from qunfs.native import BUILDS, ROOT
from tests.support.programs import qunfs
from tests.support.sources import LINKED

ARCHIVE = Path(__file__).with_name("previous.tar.xz")
SAME_BYTES = Path(__file__).with_name("same_bytes.txt")
NUMBERS = "qunfs/protocol/model/protocol_numbers.py"
_NUMBER = re.compile(r"^PROTOCOL: Final = (\d+)$", re.MULTILINE)
_NOT_SOURCE = shutil.ignore_patterns("version.txt", "*.so")
_SYMLINK = "    node.view.put(TARGET_ROW, target)\n"


@dataclass(frozen=True)
class Release:
    """A release is a folder that has the package ``qunfs``."""

    folder: Path

    @property
    def protocol(self):
        return int(_NUMBER.search((self.folder / NUMBERS).read_text())[1])

    @property
    def how(self):
        """Return the options with which subprocess runs this release."""
        return {"cwd": "/", "env": {**os.environ, "PYTHONPATH": str(self.folder)}}

    @property
    def name(self):
        return self.said("--version").split()[1]

    def said(self, *words, code=0):
        """Return both outputs of a command that must end with this exit code."""
        ended = qunfs(*words, **self.how)
        assert ended.returncode == code, f"{words}: {ended.stdout}{ended.stderr}"
        return ended.stdout + ended.stderr

    def edit(self, name, old, new):
        path = self.folder / name
        assert path.read_text().count(old) == 1, f"{name} no longer has: {old}"
        path.write_text(path.read_text().replace(old, new))


THIS = Release(ROOT)


def previous(folder):
    """Return the previous release.  It runs this checkout's compiled code if the digests of their sources agree."""
    (builds := folder / BUILDS.relative_to(ROOT)).parent.mkdir(parents=True, exist_ok=True)
    builds.symlink_to(BUILDS)
    subprocess.run(["tar", "-xC", folder], input=lzma.decompress(ARCHIVE.read_bytes()), check=True)
    return _named(folder, "0.0.6+previous")


def copy(folder, name="99.0+copy"):
    shutil.copytree(ROOT / "qunfs", folder / "qunfs", ignore=_NOT_SOURCE)
    return _named(folder, name)


def successor(folder):
    """Return a release with the next protocol, in which a new symbolic link gets that number as its access time."""
    made = copy(folder, "99.0+next")
    number = THIS.protocol + 1
    made.edit(NUMBERS, f"PROTOCOL: Final = {THIS.protocol}\n", f"PROTOCOL: Final = {number}\n")
    change_symlinks(made, number)
    return made


def change_symlinks(release, protocol):
    change = f"    if call.protocol >= {protocol}:\n        node.attributes.atime = {protocol}\n"
    release.edit("qunfs/objects/naming.py", _SYMLINK, _SYMLINK + change)


def _named(folder, name):
    (folder / "qunfs/version.txt").write_text(name)
    return Release(folder)


def _freeze(commit):
    """Archive the package of a commit without times and owners, so that the same source gives the same bytes.

    The folders that it links to take the place of the links.
    """
    exported = subprocess.check_output(["git", "archive", commit, "qunfs", *LINKED], cwd=ROOT)
    with tarfile.open(fileobj=io.BytesIO(exported)) as source, tarfile.open(ARCHIVE, "w:xz") as archive:
        for member in filter(tarfile.TarInfo.isfile, source):
            entry = tarfile.TarInfo(f"qunfs/{member.name.removeprefix('qunfs/')}")
            entry.size = member.size
            archive.addfile(entry, source.extractfile(member))
    SAME_BYTES.write_text("".join(line for line in SAME_BYTES.read_text().splitlines(True) if line.startswith("#")))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.compat.rolling.releases")
    parser.add_argument("commit", help="the release to archive")
    _freeze(parser.parse_args().commit)
