"""The files of a guest: programs of this machine at their usual paths, in an archive that Linux unpacks at boot."""

import os
import re
import shutil
import stat
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

FETCHED: Final = Path(__file__).parents[2] / "build" / "guest"
"""What scripts/fetch-guest has left."""
DEFAULT_KERNEL: Final = "default"
"""Its folder in ``FETCHED`` has vmlinuz and the modules.  Other kernels are named by their series, such as "6.12"."""
UNPACKED: Final = FETCHED / "root"
"""Packages with daemons.  In the guest their files lie where they would have been installed."""

_PROGRAM_FOLDERS: Final = ("/usr/sbin", "/usr/bin", "/sbin", "/bin")
_LIBRARY_FOLDERS: Final = ("/usr/lib/x86_64-linux-gnu", "/lib/x86_64-linux-gnu")
_MERGED: Final = ("bin", "sbin", "lib", "lib64")
"""Links into /usr."""


def find(program: str | Path) -> Path | None:
    """A program by its name, or anything by its absolute path: among what was unpacked, or else on this machine."""
    if os.path.isabs(program):
        return next((path for path in (Path(f"{UNPACKED}{program}"), Path(program)) if path.exists()), None)
    folders = [f"{root}{folder}" for root in (UNPACKED, "") for folder in _PROGRAM_FOLDERS]
    found = shutil.which(program, path=":".join(folders))
    return None if found is None else Path(found)


def environment() -> dict[str, str]:
    """That in which unpacked programs run on this machine."""
    programs, libraries = (
        ":".join(f"{UNPACKED}{one}" for one in kind) for kind in (_PROGRAM_FOLDERS, _LIBRARY_FOLDERS)
    )
    return {**os.environ, "PATH": f"{os.environ['PATH']}:{programs}", "LD_LIBRARY_PATH": libraries}


class Image:
    """An initramfs in the making."""

    def __init__(self) -> None:
        self._entries: dict[Path, tuple[int, int, bytes]] = {}
        """Mode, time and contents; parents come first."""
        for name in _MERGED:
            self.put(f"/usr/{name}", mode=stat.S_IFDIR | 0o755)
            self.put(f"/{name}", f"usr/{name}".encode(), stat.S_IFLNK | 0o777)

    def put(self, path: str | Path, data: bytes = b"", mode: int = stat.S_IFREG | 0o755, mtime: int = 0) -> None:
        place = Path(re.sub(rf"^/({'|'.join(_MERGED)})/", r"/usr/\1/", os.path.normpath(path)))
        for parent in reversed(place.parents[:-1]):
            self._entries.setdefault(parent, (stat.S_IFDIR | 0o755, 0, b""))
        self._entries[place] = (mode, mtime, data)

    def bring(self, programs: Iterable[str | Path]) -> None:
        """Programs, files and folders, with the libraries that they need."""
        files: list[Path] = []
        for program in programs:
            found = find(program)
            assert found is not None, f"there is no {program} for the guest: run scripts/setup --for-tests"
            files += filter(Path.is_file, found.rglob("*")) if found.is_dir() else [found]
        for file in (*files, *_libraries(files)):
            seen = file.stat()  # bytecode is good only as long as its source keeps its time
            self.put(str(file).removeprefix(str(UNPACKED)), file.read_bytes(), seen.st_mode, int(seen.st_mtime))

    def write(self, archive: Path) -> None:
        """In cpio's format "newc"; everything belongs to root."""
        with archive.open("wb") as out:
            for inode, (path, (mode, mtime, data)) in enumerate([*self._entries.items(), ("TRAILER!!!", (0, 0, b""))]):
                name = os.fsencode(path).lstrip(b"/") + b"\0"
                fields = (inode, mode, 0, 0, 1, mtime, len(data), 0, 0, 0, 0, len(name), 0)
                for part in (b"070701" + b"".join(b"%08x" % field for field in fields) + name, data):
                    out.write(part)
                    out.write(bytes(-len(part) % 4))


def _libraries(files: list[Path]) -> set[Path]:
    linked = [file for file in files if ".so" in file.suffixes or os.access(file, os.X_OK)]
    listed = subprocess.run(["ldd", *linked], env=environment(), capture_output=True, text=True, check=False).stdout
    return set(map(Path, re.findall(r"(/.+) \(0x", listed)))
