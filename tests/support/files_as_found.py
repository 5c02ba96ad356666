"""A record of a directory's files, to show that a command has not touched them."""

from pathlib import Path


def files_in(directory: Path) -> dict[Path, tuple[int, int, int, int]]:
    """Return inode, size and the times of the last changes of the directory and of everything below it."""
    found = {path: path.lstat() for path in (directory, *directory.rglob("*"))}
    return {path: (seen.st_ino, seen.st_size, seen.st_mtime_ns, seen.st_ctime_ns) for path, seen in found.items()}
