"""Find content files on the disk, whatever their versions."""

from pathlib import Path

from qunfs.client.vfs.content_index import ContentIndex


def content_file(folder: Path, obj: int) -> Path:
    """The path of an object's content file, which need not exist."""
    return Path(ContentIndex(str(folder / "data")).path(obj))
