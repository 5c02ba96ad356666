"""List file locks and their waiters, and break locks, for ``qunfs locks``.

The replicas know only *claims*: byte ranges that a mount or an NFS server has reserved, and within which it grants
locks by itself.  A claim may be wider than its locks, so each holder is asked to narrow it before it is listed.  Claims
have no index, so listing visits every file.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import trio

from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.ranges import END, LockKind
from qunfs.maintenance.scan.stragglers import deadline_for_rest
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import COOKIE_VERIFIER, ftype3, nfsstat3
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.errors import LocalError

ANSWER_S: Final = 3.0
"""Timeout for a mount or an NFS server to report exactly which locks it holds."""
_POLL_S: Final = 0.1
_PAGE_BYTES: Final = 256 * 1024
_FILES_PER_BATCH: Final = 256
_PARALLEL_DIRECTORIES: Final = 16
_KINDS: Final = {LockKind.RECORD: "fcntl", LockKind.FLOCK: "flock"}

Row = dict[str, Any]


class LockAdmin:
    """Administrative access to the file locks.  ``clients`` maps client indexes to names.  Methods raise LocalError."""

    def __init__(
        self,
        service: MetadataService,
        claims: ClaimClient,
        clients: Mapping[int, str],
        on_progress: Callable[[str], None],
    ) -> None:
        self._service = service
        self._claims = claims
        self._clients = clients
        self._on_progress = on_progress
        self._files = 0
        self._claimed: dict[int, bytes] = {}
        """Map from the id of each file on which some client has reserved lock ranges (claims) to one of its paths."""

    async def below(self, path: bytes) -> list[Row]:
        """Return the locks and waiters of a file, or of all files in a tree."""
        obj, path = await self._resolve(path)
        self._claimed[obj] = path  # A restore locks the root directory.
        directories = [(obj, path)] if is_directory(obj) else []
        while directories:
            async with trio.open_nursery() as nursery:
                for _ in range(min(_PARALLEL_DIRECTORIES, len(directories))):
                    nursery.start_soon(self._scan, *directories.pop(), directories)
        rows: list[Row] = []
        limit = trio.CapacityLimiter(_FILES_PER_BATCH)

        async def add(obj: int, path: bytes) -> None:
            async with limit:
                rows.extend(self._rows(obj, path, await self._narrowed_claims(obj)))

        async with trio.open_nursery() as nursery:
            for claimed in self._claimed.items():
                nursery.start_soon(add, *claimed)
        return sorted(rows, key=lambda row: (row["path"], row["state"], row["start"], row["holder"], row["pid"] or 0))

    async def break_all(self, path: bytes) -> list[Row]:
        """Revoke all locks on a file, and return them."""
        obj, path = await self._resolve(path)
        holders = [(claim, answers) for claim, answers in await self._narrowed_claims(obj) if claim.held]
        if is_directory(obj) and not holders:
            raise LocalError(f"{os.fsdecode(path) or '/'} is a directory: give --break the path of a locked file")
        for claim, _ in holders:
            await self._claims.revoke(obj, claim, SUPERUSER)
        return [row for row in self._rows(obj, path, holders) if row["state"] != "waiting"]

    async def _resolve(self, path: bytes) -> tuple[int, bytes]:
        obj = self._service.root
        names = [name for name in path.split(b"/") if name]
        for name in names:
            found = await self._service.lookup(SUPERUSER, obj, name)
            if found.status is not nfsstat3.NFS3_OK:
                raise LocalError(f"there is no {os.fsdecode(path)}: give a path from the root of the file system")
            obj = found.object
        return obj, b"".join(b"/" + name for name in names)

    async def _scan(self, directory: int, path: bytes, directories: list[tuple[int, bytes]]) -> None:
        """Record the files in a directory that may be locked, and append its subdirectories to ``directories``."""
        cookie = 0
        while True:
            page = await self._service.readdir(SUPERUSER, directory, cookie, COOKIE_VERIFIER, _PAGE_BYTES)
            entries = [(entry, path + b"/" + entry.name) for entry in page.entries if entry.name not in (b".", b"..")]
            directories += [(entry.fileid, entry_path) for entry, entry_path in entries if entry.type is ftype3.NF3DIR]
            files = [(entry.fileid, entry_path) for entry, entry_path in entries if entry.type is ftype3.NF3REG]
            for start in range(0, len(files), _FILES_PER_BATCH):
                batch = files[start : start + _FILES_PER_BATCH]
                views = await self._claims.look_at([obj for obj, _ in batch], SUPERUSER)
                self._claimed.update(file for file, view in zip(batch, views, strict=True) if view.claims)
                self._files += len(batch)
                self._on_progress(f"{self._files:,} files read")
            if page.eof or not page.entries:
                return
            cookie = page.entries[-1].cookie

    async def _narrowed_claims(self, obj: int) -> list[tuple[Claim, bool]]:
        """Ask lock holders to narrow their claims (reserved byte ranges) to the locks that they really hold.

        Return each claim, and whether its holder has replied.
        """
        began = trio.current_time()
        (view,) = await self._claims.look_at([obj], SUPERUSER)
        asked = [(await self._claims.ask(obj, claim, SUPERUSER)).named(claim.name) for claim in view.claims]
        request_numbers = {claim.name: claim.asked for claim in asked if claim is not None}
        deadline = deadline_for_rest(began, ANSWER_S)  # A holder needs about as many round trips to answer.
        while True:
            (view,) = await self._claims.look_at([obj], SUPERUSER)
            claims = [(claim, claim.answered >= request_numbers.get(claim.name, 0)) for claim in view.claims]
            if (
                all(has_answered and claim.is_exact for claim, has_answered in claims)
                or trio.current_time() >= deadline
            ):
                return claims
            await trio.sleep(_POLL_S)

    def _rows(self, obj: int, path: bytes, claims: list[tuple[Claim, bool]]) -> Iterator[Row]:
        """Yield a row in ``--json`` form for each range that a holder has or waits for.

        The state is "held" for an actual lock, and "claimed" for a range that may include unlocked bytes.
        """
        for claim, has_answered in claims:
            held = [("held" if claim.is_exact and not span.is_rough else "claimed", span) for span in claim.held]
            for state, span in held + [("waiting", span) for span in (*claim.wanted, *claim.queued)]:
                yield {
                    "path": os.fsdecode(path) or "/",
                    "inode": obj,
                    "state": state,
                    "kind": _KINDS.get(LockKind(span.kind), "both"),
                    "exclusive": span.exclusive,
                    "start": span.start,
                    "end": None if span.end == END else span.end,
                    "pid": span.pid or None,
                    "nfs_client": None if span.is_rough else span.host.decode(errors="replace") or None,
                    "client": self._clients.get(claim.client),
                    "holder": claim.label,
                    "answers": has_answered,
                }
