"""Load mypyc's build of these sources in their place, if scripts/build-native has made one.

The Python sources are the reference and run everywhere.  A build is stored under the digest of its sources, so an
outdated build is never loaded for code that has changed.  The environment variable QUNFS_PURE=1 disables builds.
:func:`install` runs when the package is imported, before any module that a build could replace.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
IN_WHEEL: Final = "qunfs/_native"
"""Path of the compiled build inside a wheel."""
BUILDS: Final = ROOT / (IN_WHEEL if (ROOT / IN_WHEEL).is_dir() else "build/native")
"""The directory of builds, with one subdirectory for each source digest."""
STRICT_MARK: Final = "strict"
"""The file that marks a build in which the C compiler's warnings about unset variables were errors."""
PURE: Final = "QUNFS_PURE"
"""The environment variable that turns compiled code off."""

_MODULES: Final = (
    "qunfs/net/connection.py",
    "qunfs/net/frames.py",
    "qunfs/net/reactor.py",
    "qunfs/net/tls.py",
    "qunfs/server/checksums.py",
    "qunfs/server/last_record.py",
    "qunfs/server/checkpoints.py",
    "qunfs/server/disk_rows.py",
    "qunfs/server/fair_scheduler.py",
    "qunfs/server/write_ahead_log.py",
    "qunfs/server/registers.py",
    "qunfs/server/service.py",
    "qunfs/server/store.py",
    "qunfs/server/version_pruner.py",
)
_PACKAGES: Final = (
    "qunfs/protocol",
    "qunfs/objects",
    "qunfs/client/delegation",
    "qunfs/registers",
    "qunfs/bench/baselines/pbft/core",
)
"""Packages that are compiled whole.  The last is the PBFT baseline, which is compiled to keep benchmarks fair."""
_DIGESTED_PACKAGES: Final = (*_PACKAGES, "qunfs/net", "qunfs/server")
"""Packages whose sources go into the digest, because compiled modules may have inlined their constants.

The import contracts keep the constants of other packages out.
"""
_SUFFIX: Final = EXTENSION_SUFFIXES[0]


def _files(top: Path, suffix: str) -> Iterator[str]:
    """Yield the relative paths of the files with a suffix.  Every process pays for this, and ``rglob`` is slow."""
    start = len(str(top)) + 1
    for folder, folders, names in os.walk(top):
        folders[:] = [name for name in folders if name != "__pycache__"]
        yield from (f"{folder}/{name}"[start:] for name in names if name.endswith(suffix))


def _sources(packages: Sequence[str]) -> list[str]:
    return [f"{package}/{path}" for package in packages for path in _files(ROOT / package, ".py")]


def modules() -> list[str]:
    """Return the source files to compile, relative to ROOT."""
    return sorted([*(path for path in _sources(_PACKAGES) if not path.endswith("/__init__.py")), *_MODULES])


def digest() -> str:
    """Return the hash of the current sources and Python version, which names their build's directory."""
    state = blake2b(f"{sys.implementation.cache_tag} {_SUFFIX} {modules()}".encode(), digest_size=16)
    for path in sorted(_sources(_DIGESTED_PACKAGES)):
        with open(f"{ROOT}/{path}", "rb", buffering=0) as file:
            source = file.read()
        state.update(b"%s\0%d\0" % (os.fsencode(path), len(source)))
        state.update(source)
    return state.hexdigest()


class _Finder:
    """Import finder for the compiled modules of one build.

    It does not subclass MetaPathFinder, which is slow to import.
    """

    def __init__(self, build: Path) -> None:
        self._files = dict(_built(build))

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,  # noqa: ARG002 - required by importlib
        target: ModuleType | None = None,  # noqa: ARG002 - required by importlib
    ) -> ModuleSpec | None:
        file = self._files.get(fullname)
        if file is None:
            return None
        return spec_from_file_location(fullname, file)


def _built(build: Path) -> Iterator[tuple[str, str]]:
    for path in _files(build, _SUFFIX):
        yield path.removesuffix(_SUFFIX).replace("/", "."), f"{build}/{path}"


def install() -> None:
    """Make imports use the compiled build of the current sources, if there is one and QUNFS_PURE is not set."""
    if os.environ.get(PURE) or not BUILDS.is_dir():
        return
    build = BUILDS / digest()
    if build.is_dir():
        sys.meta_path.insert(0, _Finder(build))


def active() -> bool:
    """Return whether this process runs compiled code."""
    return any(isinstance(finder, _Finder) for finder in sys.meta_path)
