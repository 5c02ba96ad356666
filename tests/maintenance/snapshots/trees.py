"""Helpers that change, restore and compare trees."""

import time

from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.types import sattr3
from tests.support.snapshot_cluster import SnapshotCluster
from tests.support.upkeep_cluster import User


async def ransom(user: User) -> None:
    """Rewrite a file, and set its time back."""
    top = (await user.attributes(b"d")).fileid
    was = (await user.service.lookup(SUPERUSER, top, b"large")).obj_attributes
    version = await user.store(bytes(reversed(range(256))) * 2500)
    await user.service.commit(
        SUPERUSER, was.fileid, sattr3(size=was.size, mtime=was.mtime), None, version.root, time.time_ns()
    )
    await user.service.remove(SUPERUSER, top, b"soft")
    await user.service.setxattr(SUPERUSER, top, b"user.more", b"")
    await user.write(b"note", b"pay")


def changes(site: SnapshotCluster, *words: str) -> dict:
    return {one["path"]: one["what"] or one["change"] for one in site.json("snapshot diff", *words)["changes"]}


def below(picture: dict, top: str) -> dict:
    """Return a part of a picture, without the names of hard links."""
    return {path.removeprefix(top): what[:-1] for path, what in picture.items() if f"{path}/".startswith(f"{top}/")}


def without_kept(picture: dict) -> dict:
    return {path: what for path, what in picture.items() if ".replaced-" not in path}


async def add_link(user: User, name: bytes, inside: bytes) -> None:
    """Give a file in the root a second name in /d."""
    await user.service.link(SUPERUSER, await user.create(name), (await user.attributes(b"d")).fileid, inside)


def restore(site: SnapshotCluster, words: str, code: int = 0) -> dict:
    return site.json("snapshot restore", "latest", *words.split(), "--yes", code=code)
