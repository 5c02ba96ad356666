"""An index of the content files in a contents folder's ``data/``, by object id.

A content file's name is the object's id and a *suffix* with versions (see content_versions.py).  So the id alone does
not give the name, and the directories have to be listed.  The id's lowest byte selects the directory.
"""

import os
import re
import threading
from contextlib import suppress
from typing import Final

from qunfs.client.vfs.content_versions import NO_VERSION, ContentName
from qunfs.objects.ids import is_file

_ID_LENGTH: Final = 16
_ID: Final = re.compile(r"[0-9a-f]{16}")


def object_of(directory: str, name: str) -> int | None:
    """Return the id of the object whose content file has this name, or None if it is no content file."""
    if not _ID.match(name) or ContentName.parse(name[_ID_LENGTH:]) is None:
        return None
    obj = int(name[:_ID_LENGTH], 16)
    return obj if f"{obj & 0xFF:02x}" == directory and is_file(obj) else None


class ContentIndex:
    """The map from objects to content files.  Each directory is listed at its first use.  Methods raise OSError."""

    def __init__(self, data: str) -> None:
        self._data = data
        self._listings: dict[int, dict[int, str]] = {}
        """Cached directory listings.  Each maps an object id to the suffix of its content file."""
        self._others: dict[int, list[str]] = {}
        """The suffixes of an object's further content files, which a backup leaves if it is unpacked over a folder."""
        self._renaming = threading.Lock()
        """Lock that keeps a worker thread from opening a file by its old name."""

    def directory(self, obj: int) -> str:
        return f"{self._data}/{obj & 0xFF:02x}"

    def path(self, obj: int) -> str:
        """Return the path of an object's content file, which need not exist."""
        return self._path(obj, self._listing(obj).get(obj, ""))

    def _path(self, obj: int, suffix: str) -> str:
        return f"{self._data}/{obj & 0xFF:02x}/{obj:016x}{suffix}"

    def name(self, obj: int) -> ContentName:
        return _parsed(self._listing(obj).get(obj, ""))

    def has(self, obj: int) -> bool:
        return obj in self._listing(obj)

    def _listing(self, obj: int) -> dict[int, str]:
        listing = self._listings.get(obj & 0xFF)
        return self.list_again(obj) if listing is None else listing

    def list_again(self, obj: int) -> dict[int, str]:
        """List the directory of an object's content file, into which the user may have restored files."""
        found: dict[int, list[str]] = {}
        directory = f"{obj & 0xFF:02x}"
        with suppress(FileNotFoundError):
            for name in os.listdir(f"{self._data}/{directory}"):
                if (each := object_of(directory, name)) is not None:
                    found.setdefault(each, []).append(name[_ID_LENGTH:])
        before = self._listings.get(obj & 0xFF, {})
        listing = {}
        for each, suffixes in found.items():
            # A file that is in use keeps its place.  Otherwise the highest version comes first.
            listing[each] = before[each] if before.get(each) in suffixes else max(suffixes, key=_version_in)
            self._others.pop(each, None)
            if len(suffixes) > 1:
                self._others[each] = [suffix for suffix in suffixes if suffix != listing[each]]
        self._listings[obj & 0xFF] = listing
        return listing

    def choose(self, obj: int, committed: int) -> None:
        """If an object has several content files, use the one that best matches the replicas' version."""

        def rank(suffix: str) -> tuple[bool, bool, int]:
            name = _parsed(suffix)
            return name.is_at(committed), name.includes(committed), name.version

        listing = self._listing(obj)
        if obj in self._others and obj in listing:
            *self._others[obj], listing[obj] = sorted([*self._others[obj], listing[obj]], key=rank)

    def open(self, obj: int, flags: int) -> int:
        """Open an object's content file.  A worker thread may call this."""
        with self._renaming:
            return os.open(self.path(obj), flags)

    def create(self, obj: int, name: ContentName, flags: int, mode: int) -> int:
        """Open an object's content file, and give it ``name`` if it is new."""
        listing = self._listing(obj)
        suffix = listing.get(obj, name.suffix)
        fd = os.open(self._path(obj, suffix), flags | os.O_CREAT, mode)
        listing[obj] = suffix
        return fd

    def rename(self, obj: int, name: ContentName) -> bool:
        """Rename an object's content file to carry these versions.  Return False if it already does, or is missing."""
        listing = self._listing(obj)
        suffix = name.suffix
        if listing.get(obj, suffix) == suffix:
            return False
        self._delete_others(obj)
        with self._renaming:
            os.rename(self._path(obj, listing[obj]), self._path(obj, suffix))
            listing[obj] = suffix
        return True

    def forget(self, obj: int) -> None:
        """Record that an object's content file has left the directory."""
        self._listing(obj).pop(obj, None)
        self._delete_others(obj)

    def _delete_others(self, obj: int) -> None:
        for suffix in self._others.pop(obj, ()):
            with suppress(FileNotFoundError):
                os.unlink(self._path(obj, suffix))


def _parsed(suffix: str) -> ContentName:
    return ContentName.parse(suffix) or NO_VERSION


def _version_in(suffix: str) -> int:
    return _parsed(suffix).version
