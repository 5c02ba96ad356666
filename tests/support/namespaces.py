"""Mount namespaces that do not disturb concurrent tests, and in which any user can run this checkout."""

import shlex
import stat
import sys
from pathlib import Path

INSTALLATION = (Path(__file__).resolve().parents[2], Path(sys.prefix).resolve(), Path(sys.base_prefix).resolve())

_DROP_FUSE_MOUNTS = "umount --all --types fuse,fuse.qunfs --lazy --internal-only --no-canonicalize --no-mtab"
"""Command that drops inherited FUSE mounts.  A copy would keep another test's mount process alive after its unmount."""

_OPEN_UP = """
open_up() (
    cd "$1"
    mount -n -t tmpfs -o mode=755 none "$1"
    for entry in * .[!.]*; do
        if [ -L "$entry" ]; then cp -P "./$entry" "$1"; continue
        elif [ -d "$entry" ]; then mkdir "$1/$entry"
        elif [ -f "$entry" ]; then touch "$1/$entry"
        else continue; fi
        mount -n --no-canonicalize --rbind "./$entry" "$1/$entry"
    done
)
"""
"""Shell function that mounts a world-readable directory with the same entries over $1.  The real one keeps its mode."""


def _closed_folders() -> list[Path]:
    """Return the directories whose modes keep other users out of the checkout or of Python, outermost first."""
    on_the_way = {folder for end in INSTALLATION for folder in (end, *end.parents)}
    needed = {folder: stat.S_IXOTH | (stat.S_IROTH if folder in INSTALLATION else 0) for folder in on_the_way}
    return sorted(folder for folder, bits in needed.items() if folder.stat().st_mode & bits != bits)


def with_own_mounts(script: str, *unshare_options: str) -> list[str]:
    """Return a command that runs a shell script in a new mount namespace.  Appended arguments become $0, $1, etc."""
    opening = [f"open_up {shlex.quote(str(folder))}" for folder in _closed_folders()]
    lines = [f"{_DROP_FUSE_MOUNTS} 2>/dev/null || true", _OPEN_UP, *opening, script]
    return ["unshare", "--mount", "--propagation=private", *unshare_options, "sh", "-ec", "\n".join(lines)]
