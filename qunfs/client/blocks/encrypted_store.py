"""Plaintext access to blocks: encrypt them on the way to the servers, and decrypt and cache them on return."""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, Protocol

import trio

from qunfs.bounded_dict import BoundedDict
from qunfs.client.blocks import deltas
from qunfs.client.blocks.cache import BlockCache
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.net.blocks.names import HOLE, name_of
from qunfs.protocol.model.errors import QunfsError

_SHARED_FETCH_WAIT_S: Final = 1.0
"""How long a task waits for another task's fetch.  It then asks for the block itself, so that it can be aborted.

The dispatcher lets both requests share one transfer.
"""
_FETCHING_MAX: Final = 64
"""Number of blocks in flight at which prefetching stops, because they would evict each other from the cache."""
_STACKS_MAX: Final = 32
"""Maximum number of parsed stacks of delta blocks (deltas.py) that are cached."""
_ZEROS: Final = bytes(4096)


class BlockStorage(Protocol):
    """Storage for encrypted blocks.  Both methods wait while too few servers reply, and raise OSError on failure."""

    async def put(self, blocks: Mapping[bytes, bytes], /) -> None:
        """Store blocks, and return once t+b+1 servers have each on disk."""

    async def get(self, names: Sequence[bytes], /) -> Sequence[bytes | memoryview]:
        """Fetch blocks and verify them against their names."""


class SpaceReporter(Protocol):
    """A source of information about the free space on the block servers."""

    def space(self) -> float:
        """Return how many bytes can still be stored."""

    def lack_of_space(self) -> OSError:
        """Return the error for a write that does not fit."""

    async def ask_for_space(self) -> None:
        """Request fresh free-space reports from the block servers."""


class EncryptedStore:
    """A client's decrypted, cached view of the block servers.  Blocks are returned without trailing zeros."""

    def __init__(
        self,
        servers: BlockStorage,
        seal: ContentsCipher,
        cache: BlockCache | None = None,
        for_shortening: BlockStorage | None = None,
        unstored: Callable[[bytes], bytes | None] | None = None,
    ) -> None:
        """Wrap ``servers``.  ``for_shortening`` stores the blocks of truncations, which may use more reserved space."""
        self.servers: Final = servers
        self.for_shortening: Final = for_shortening or servers
        self.seal: Final = seal
        self.cache: Final = BlockCache() if cache is None else cache
        self.unstored = unstored or (lambda _: None)
        """Function that returns an encrypted block which has not yet reached the servers, or None."""
        self._fetching: dict[bytes, tuple[trio.Event, float]] = {}
        """Map from each block being fetched to its batch's completion event and how long other tasks wait for it."""
        self._stacks: BoundedDict[bytes, deltas.DeltaStack] = BoundedDict(_STACKS_MAX)

    async def get(self, name: bytes) -> bytes:
        """Return a decrypted block from the cache or the servers.  Raise OSError on failure."""
        if name == HOLE:
            return b""
        if name in self._fetching:
            done, timeout_s = self._fetching[name]
            with trio.move_on_after(timeout_s):
                await done.wait()
        plain = self.cache.get(name)
        return (await self._fetch([name]))[0] if plain is None else plain

    async def part(self, name: bytes, start: int, end: int) -> bytes:
        """Return a byte range of a decrypted block.  Raise OSError on failure."""
        part = self.cache.part(name, start, end)
        return (await self.get(name))[start:end] if part is None else part

    async def stack(self, name: bytes) -> deltas.DeltaStack:
        """Return the stack of delta blocks whose newest block is ``name``.  Raise OSError on failure."""
        stack = self._stacks.get(name)
        if stack is None:
            top = await self.get(name)
            earlier = deltas.parse(top).earlier
            if wanted := self._not_cached_or_fetching(earlier):
                await self._fetch(wanted)
            pieces = [await self.get(piece) for piece in earlier]
            stack = deltas.stack_of([*earlier, name], [*pieces, top])
        self._stacks.put(name, stack)
        return stack

    async def prefetch(self, names: Iterable[bytes], timeout_s: float = _SHARED_FETCH_WAIT_S) -> None:
        """Fetch blocks into the cache, all at once, and ignore errors.

        A task that needs one of them meanwhile waits ``timeout_s`` for the batch, and then fetches its own block.
        """
        wanted = self._not_cached_or_fetching(names)
        if wanted and len(self._fetching) < _FETCHING_MAX:
            with contextlib.suppress(OSError, QunfsError):
                await self._fetch(wanted, timeout_s)

    def _not_cached_or_fetching(self, names: Iterable[bytes]) -> list[bytes]:
        return [n for n in dict.fromkeys(names) if n != HOLE and n not in self._fetching and n not in self.cache]

    async def _fetch(self, names: list[bytes], timeout_s: float = _SHARED_FETCH_WAIT_S) -> list[bytes]:
        done = trio.Event()
        self._fetching.update(dict.fromkeys(names, (done, timeout_s)))
        try:
            # The blocks of a queued commit are not on the servers yet, so they come from the queue.
            queued = [self.unstored(name) for name in names]
            remote = [name for name, sealed in zip(names, queued, strict=True) if not sealed]
            fetched = iter(await self.servers.get(remote))
            blocks = [self.seal.open(sealed or next(fetched)) for sealed in queued]
            for name, plain in zip(names, blocks, strict=True):
                self.cache.add(name, plain)
            return blocks
        finally:
            for name in names:
                self._fetching.pop(name, None)
            done.set()


class BlockBatch:
    """A set of new blocks that are sent to the servers together.

    Even blocks that were stored before are sent, because only a new PUT protects them from garbage collection.
    """

    def __init__(self, encrypted_store: EncryptedStore, volume: int = 0) -> None:
        self.encrypted_store: Final = encrypted_store
        self._volume = volume
        self.sealed: Final[dict[bytes, bytes]] = {}

    def add(self, plain: bytes, *, cached: bool = True) -> bytes:
        """Encrypt a block, add it to the batch and return its name.  A block of zeros yields ``HOLE``."""
        plain = without_zeros(plain)
        if not plain:
            return HOLE
        sealed = self.encrypted_store.seal.seal(plain, self._volume)
        name = name_of(sealed)
        self.sealed[name] = sealed
        if cached:
            self.encrypted_store.cache.add(name, plain)
        return name

    async def get(self, name: bytes) -> bytes:
        """Return a decrypted block from this batch, or else from the cache or the servers."""
        sealed = self.sealed.get(name)
        if sealed is None:
            return await self.encrypted_store.get(name)
        return self.encrypted_store.seal.open(sealed)

    async def store(self, *, shortens: bool = False) -> None:
        """Send the batch, and return once enough servers have every block on disk.  Raise OSError on failure."""
        if self.sealed:
            store = self.encrypted_store
            servers = store.for_shortening if shortens else store.servers
            await servers.put(self.sealed)


def without_zeros(plain: bytes) -> bytes:
    """Return a block without its trailing zeros, which are never stored."""
    end = len(plain)
    while plain.endswith(_ZEROS, 0, end):  # Skip whole pages first, because rstrip() checks one byte at a time.
        end -= len(_ZEROS)
    return plain[:end].rstrip(b"\0")
