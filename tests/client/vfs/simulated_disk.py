"""A disk that can lose power under a contents folder, for tests that cannot afford a real file system for each cut.

It remembers each state that a content file has had since its last sync.  A cut takes the size, the header and each
block of data from any of them, within the limits that ext4, XFS and btrfs keep:

* A size is saved together with the extended attributes.
* A size is saved after the data that it covers, unless appends have stayed within the last synced block.
* A new file may vanish until its directory is synced.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from qunfs.client.vfs import power_cuts, sync_tracker
from qunfs.client.vfs.content_file import START

BLOCK = 4096


class Image(NamedTuple):
    """One state of a content file."""

    data: bytes
    attributes: dict[str, bytes]

    @classmethod
    def of(cls, path):
        return cls(path.read_bytes(), {name: os.getxattr(path, name) for name in os.listxattr(path)})

    def put(self, path):
        path.write_bytes(self.data)
        for name in os.listxattr(path):
            os.removexattr(path, name)
        for name, value in self.attributes.items():
            os.setxattr(path, name, value)


class SimulatedDisk:
    """The disk of one folder at a time.  ``before`` is called ahead of each change and sync of a content file."""

    def __init__(self, monkeypatch, chance, before):
        self._chance = chance
        self._before = before
        self._folder = None
        self._images = {}
        self._named = set()
        self._not_only_appended = set()
        self._cuts = {}
        self._pwrite = os.pwrite
        self._ftruncate = os.ftruncate
        monkeypatch.setattr(os, "pwrite", self._write)
        monkeypatch.setattr(os, "ftruncate", self._truncate)
        monkeypatch.setattr(os, "fsync", self._sync)
        monkeypatch.setattr(sync_tracker, "sync_file_system", lambda _: self.use(self._folder))
        monkeypatch.setattr(power_cuts, "cache_id", lambda folder: str(self._cuts.get(folder.resolve(), 0)))

    def use(self, folder):
        """Watch a folder, all of which is synced."""
        self._folder = folder.resolve()
        self._images.clear()
        self._not_only_appended.clear()
        self._named = set(self._folder.glob("data/*/*"))

    def restored(self, path):
        """Take a content file as another program has written and synced it."""
        path = path.resolve()
        self._images.pop(path, None)
        self._not_only_appended.add(path)
        self._named.add(path)

    def _about_to_change(self, fd):
        path = Path(f"/proc/self/fd/{fd}").readlink()
        if path.suffix == ".q":
            self._before()
            self._images.setdefault(path, []).append(Image.of(path))
        return path

    def _write(self, fd, data, offset):
        path = self._about_to_change(fd)
        end = os.fstat(fd).st_size
        if offset != end and offset + len(data) > end:
            self._not_only_appended.add(path)
        return self._pwrite(fd, data, offset)

    def _truncate(self, fd, size):
        self._not_only_appended.add(self._about_to_change(fd))
        self._ftruncate(fd, size)

    def _sync(self, fd):
        path = self._about_to_change(fd)
        self._images.pop(path, None)
        self._not_only_appended.discard(path)
        if path.parent.name == "data":
            self._named.update(path.iterdir())

    def cut(self):
        """Leave what a power cut may leave.  Nothing may use the folder."""
        self._cuts[self._folder] = self._cuts.get(self._folder, 0) + 1
        for path, images in self._images.items():
            with suppress(FileNotFoundError):
                if path not in self._named and self._chance.random() < 0.3:
                    path.unlink()
                else:
                    self._mixed(path, [*images, Image.of(path)]).put(path)
        self.use(self._folder)

    def _any_of(self, images):
        """Most often nothing has been saved, or everything."""
        return self._chance.choice([images[0], images[-1], self._chance.choice(images)])

    def _mixed(self, path, images):
        sized = self._any_of(images)
        size = len(sized.data)
        synced = len(images[0].data)
        is_size_early = path not in self._not_only_appended and synced > START and size <= synced + -synced % BLOCK
        data = b""
        for start in range(0, size, BLOCK):
            end = min(size, start + BLOCK)
            saved = [image for image in images if is_size_early or len(image.data) >= end]
            data += self._any_of(saved).data[start:end].ljust(end - start, b"\0")
        return Image(data, sized.attributes)
