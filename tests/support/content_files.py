"""Find, read and change content files on the disk, as a user's tools or a failing disk would."""

import os
from pathlib import Path

from qunfs.client.vfs.content_file import START, ContentFile, Header, path_of


def content_file(folder: Path, obj: int) -> Path:
    """The path of an object's content file, which need not exist."""
    return Path(path_of(folder / "data", obj))


def bytes_in(path: Path) -> bytes:
    """The object's bytes in a content file."""
    return path.read_bytes()[START:]


def header_in(path: Path):
    contents = ContentFile(os.open(path, os.O_RDONLY), int(path.stem, 16), str(path))
    contents.close()
    return contents.header


def cut_to(path: Path, size: int) -> None:
    """Change the number of the object's bytes, and leave the header alone."""
    os.truncate(path, START + size)


def plant(store, obj: int, data: bytes, header: Header | None = None, at: int = 0) -> Path:
    """Give an object a content file.  By default it is clean, and has no version."""
    contents = store.create(obj)
    contents.write(at, data, 0)
    contents.put(header or Header(size=contents.size, tail=contents.tail(contents.size)))
    contents.close()
    return content_file(store.folder, obj)
