"""Python, qunfs and the POSIX suite for a guest.  All bring their bytecode: under emulation compiling takes minutes."""

import compileall
import importlib.metadata
import importlib.util
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path
from typing import Final

from packaging.requirements import Requirement

from qunfs.fuse_client.binding import hooks_library

PYTHON: Final = Path(sys.executable).resolve()

_TESTS: Final = Path(__file__).parents[1]
_UNUSED: Final = ("test", "config-", "site-packages", "idlelib", "lib2to3", "distutils", "ensurepip", "tkinter")
_PYTEST: Final = ("pytest", "_pytest", "py", "pluggy", "iniconfig", "packaging", "pygments")


def interpreter() -> list[Path]:
    """What a guest needs to run ``PYTHON`` with the standard library."""
    library = Path(sysconfig.get_path("stdlib"))
    return [PYTHON, *(part for part in library.iterdir() if part.exists() and not part.name.startswith(_UNUSED))]


def pack_qunfs(folder: Path) -> None:
    """Fill a folder, for PYTHONPATH, with the sources of qunfs and the packages that they need."""
    shutil.copytree(_TESTS.parent / "qunfs", folder / "qunfs", ignore=shutil.ignore_patterns("*.cpython-*.so"))
    hooks_library.build(folder / "qunfs/fuse_client/binding")
    names = ["qunfs"]
    for name in names:
        package = importlib.metadata.distribution(name)
        needs = map(Requirement, package.requires or ())
        names += {need.name for need in needs if not need.marker or need.marker.evaluate({"extra": ""})} - {*names}
        for file in package.files if name != "qunfs" else ():
            if ".." not in file.parts and file.locate().exists():
                (folder / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(file.locate(), folder / file)
    assert compileall.compile_dir(folder, quiet=1)


def pack_posix_suite(folder: Path) -> str:
    """Fill a folder with the POSIX suite and pytest, and return the command that runs it on the guest's /mnt."""
    for name in _PYTEST:
        source = Path(importlib.util.find_spec(name).origin)
        if source.name == "__init__.py":
            shutil.copytree(source.parent, folder / name)
        else:
            shutil.copy(source, folder)
    not_of_nfs = shutil.ignore_patterns("__pycache__", "test_link_max.py", "test_differences.py")
    shutil.copytree(_TESTS / "system/posix", folder / "tests/system/posix", ignore=not_of_nfs)
    (folder / "tests/support").mkdir()
    for name in ("__init__", "system/__init__", "support/libc", "support/syscalls"):
        shutil.copy(_TESTS / f"{name}.py", folder / f"tests/{name}.py")
    (folder / "tests/support/clusters.py").touch()  # unused there, and would import all of qunfs
    (folder / "pytest.ini").write_text("[pytest]\nmarkers =\n  quick\n  full\n  long\n")
    environment = f"env -i PATH=/usr/bin PYTHONPATH={folder} QUNFS_POSIX_NFS=/mnt"
    plain = "-q --tb=native --capture=no -p no:cacheprovider -p no:logging"  # the rest costs more than the tests
    command = f"cd {folder}/tests/system/posix && {environment} {PYTHON} -S -m pytest {plain}"
    compiled = subprocess.run(["sh", "-c", f"{command} --collect-only"], capture_output=True, text=True, check=False)
    assert compiled.returncode == 0, compiled.stdout + compiled.stderr
    return command
