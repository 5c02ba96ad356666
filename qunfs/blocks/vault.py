"""Plain blocks for a client: sealed on the way to the servers, opened and cached on the way back."""

import contextlib
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, Protocol

import trio

from qunfs.base.recent import remember
from qunfs.blocks import pieces
from qunfs.blocks.cache import BlockCache
from qunfs.blocks.names import HOLE, name_of
from qunfs.blocks.sealing import Seal
from qunfs.protocol.model.errors import QunfsError

_PATIENCE_S: Final = 1.0
"""With a fetch of another task's.  Then a task asks for itself, because only such a wait can be given up."""
_FETCHING_MAX: Final = 64
"""Blocks under way beyond which none are fetched ahead: they would push each other out of the cache."""
_STACKS_MAX: Final = 32
"""That are kept parsed."""
_ZEROS: Final = bytes(4096)


class Servers(Protocol):
    """Where sealed blocks are kept.  Both methods wait while too few servers answer, and raise OSError."""

    async def put(self, blocks: Mapping[bytes, bytes], /) -> None:
        """Return when t+b+1 servers have each block on disk."""

    async def get(self, names: Sequence[bytes], /) -> Sequence[bytes | memoryview]:
        """The blocks of these names, checked."""


class Gauge(Protocol):
    """What the block servers have said of their space."""

    def space(self) -> float:
        """Return how many bytes can still be stored."""

    def lack_of_space(self) -> OSError:
        """Return the error for a write that does not fit."""

    async def ask_for_space(self) -> None:
        """Ask the block servers for their space again."""


class Vault:
    """Blocks come back without the zeros at their end."""

    def __init__(
        self,
        servers: Servers,
        seal: Seal,
        cache: BlockCache | None = None,
        for_shortening: Servers | None = None,
        unstored: Callable[[bytes], bytes | None] | None = None,
    ) -> None:
        """``for_shortening``: the same servers, for puts that may use all of their reserve."""
        self.servers: Final = servers
        self.for_shortening: Final = for_shortening or servers
        self.seal: Final = seal
        self.cache: Final = BlockCache() if cache is None else cache
        self.unstored = unstored or (lambda _: None)
        """Finds a sealed block that is still on its way to the servers."""
        self._fetching: dict[bytes, tuple[trio.Event, float]] = {}
        """For each block in transit, the end of its batch and how long another task may wait for that."""
        self._stacks: OrderedDict[bytes, pieces.Stack] = OrderedDict()

    async def get(self, name: bytes) -> bytes:
        """One block.  Raises OSError."""
        if name == HOLE:
            return b""
        if name in self._fetching:
            done, patience_s = self._fetching[name]
            with trio.move_on_after(patience_s):
                await done.wait()
        plain = self.cache.get(name)
        return (await self._fetch([name]))[0] if plain is None else plain

    async def part(self, name: bytes, start: int, end: int) -> bytes:
        """A range of one block.  Raises OSError."""
        part = self.cache.part(name, start, end)
        return (await self.get(name))[start:end] if part is None else part

    async def stack(self, name: bytes) -> pieces.Stack:
        """The stack with this top.  Raises OSError."""
        stack = self._stacks.get(name)
        if stack is None:
            top = await self.get(name)
            earlier = pieces.parse(top).earlier
            if wanted := self._lacking(earlier):
                await self._fetch(wanted)
            stack = pieces.stack_of([*earlier, name], [*[await self.get(one) for one in earlier], top])
        remember(self._stacks, name, stack, _STACKS_MAX)
        return stack

    async def prefetch(self, names: Iterable[bytes], patience_s: float = _PATIENCE_S) -> None:
        """Fetch blocks into the cache, all at once, and ignore errors.

        A task that needs one of them meanwhile waits ``patience_s`` for the batch, and then fetches its own block.
        """
        wanted = self._lacking(names)
        if wanted and len(self._fetching) < _FETCHING_MAX:
            with contextlib.suppress(OSError, QunfsError):
                await self._fetch(wanted, patience_s)

    def _lacking(self, names: Iterable[bytes]) -> list[bytes]:
        return [n for n in dict.fromkeys(names) if n != HOLE and n not in self._fetching and n not in self.cache]

    async def _fetch(self, names: list[bytes], patience_s: float = _PATIENCE_S) -> list[bytes]:
        done = trio.Event()
        self._fetching.update(dict.fromkeys(names, (done, patience_s)))
        try:
            here = [self.unstored(name) for name in names]
            fetched = iter(await self.servers.get([n for n, sealed in zip(names, here, strict=True) if not sealed]))
            blocks = [self.seal.open(sealed or next(fetched)) for sealed in here]
            for name, plain in zip(names, blocks, strict=True):
                self.cache.add(name, plain)
            return blocks
        finally:
            for name in names:
                self._fetching.pop(name, None)
            done.set()


class Batch:
    """New blocks that go to the servers together.

    All are sent, even those that were before: only that keeps them from being collected as garbage meanwhile.
    """

    def __init__(self, vault: Vault) -> None:
        self.vault: Final = vault
        self.sealed: Final[dict[bytes, bytes]] = {}

    def add(self, plain: bytes, *, cached: bool = True) -> bytes:
        """The name of a block."""
        plain = without_zeros(plain)
        if not plain:
            return HOLE
        sealed = self.vault.seal.seal(plain)
        name = name_of(sealed)
        self.sealed[name] = sealed
        if cached:
            self.vault.cache.add(name, plain)
        return name

    async def get(self, name: bytes) -> bytes:
        """A block of this batch, or an older one."""
        sealed = self.sealed.get(name)
        return await self.vault.get(name) if sealed is None else self.vault.seal.open(sealed)

    async def store(self, *, shortens: bool = False) -> None:
        """Return when enough servers have all on disk.  Raises OSError."""
        if self.sealed:
            await (self.vault.for_shortening if shortens else self.vault.servers).put(self.sealed)


def without_zeros(plain: bytes) -> bytes:
    """A block as it is stored."""
    end = len(plain)
    while plain.endswith(_ZEROS, 0, end):  # rstrip alone goes byte by byte
        end -= len(_ZEROS)
    return plain[:end].rstrip(b"\0")
