"""Record what a commit promises.  It needs git and FUSE, and a minute or two."""

import argparse
import os
import shutil
import subprocess
import sysconfig
import tempfile
import venv
from pathlib import Path

from tests.compat.promise.records import FOLDER

HERE = Path(__file__).parent


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.compat.promise", description=__doc__)
    parser.add_argument("commit", help="the release; its record gets this name")
    commit = parser.parse_args().commit
    archive = subprocess.run(["git", "archive", commit], cwd=HERE.parents[2], stdout=subprocess.PIPE, check=False)
    if archive.returncode:
        parser.error(f"git has no commit {commit}")
    with tempfile.TemporaryDirectory() as scratch:
        tree, bare, out = (Path(scratch, name) for name in ("tree", "venv", "out"))
        tree.mkdir()
        subprocess.run(["tar", "x", "-C", tree], input=archive.stdout, check=True)
        shutil.copytree(HERE, tree / "tests/compat/promise", dirs_exist_ok=True)
        # This Python has our libraries but reads none of their .pth files, so it cannot find the installed qunfs.
        venv.create(bare, symlinks=True)
        path = os.pathsep.join([str(tree), sysconfig.get_path("purelib")])
        command = [bare / "bin/python", "-m", "tests.compat.promise.recording", commit, out]
        subprocess.run(command, cwd=tree, env=os.environ | {"PYTHONPATH": path, "QUNFS_PURE": "1"}, check=True)
        shutil.copytree(out, FOLDER / commit, dirs_exist_ok=True)


main()
