"""Remove the copies of a block that are not on its preferred servers.

A block belongs on its first t+b+1 servers, the *preferred* ones.  Puts and scrubs use others while one of those is
away.  A scrub removes such *surplus* copies again, unless it is quick or a dry run, or a resize is in progress:

1. It reads and verifies the copy of each preferred server.  If one is missing, or its server was caught lying or has
   failed in this run, all copies stay.
2. It marks the other copies as garbage, unless they are pinned, and then reads their servers' clocks.
3. It unmarks the preferred copies, and confirms that they still exist.
4. It deletes the other copies if their garbage marks are older than those clock readings.

This is safe:

* The copies that remain are as many as a put makes, so b+1 correct ones survive t faults.
* The name alone determines the preferred servers, and no scrub removes their copies.  So overlapping runs remove the
  same ones.
* A writer may have stored a surplus copy in place of a marked one that a running gc is about to delete.  If that put
  came before step 2, step 3 gives the preferred copies a whole new grace period.  If it came later, it removed the
  mark, and any new mark is too young for step 4.
* An interrupted run leaves only marks, which gc removes from blocks in use.
* These are the requests of gc, so clients gain no power, and servers spare pinned blocks.  Pins on surplus copies
  expire, except those of snapshots' heads, and the next scrub then removes the copies.
"""

from collections import defaultdict
from collections.abc import Container, Mapping, Sequence
from itertools import compress

from qunfs.client.blocks.client import BlockClient
from qunfs.maintenance.upkeep.server_group import BlockCopies, BlockServerGroup
from qunfs.net.blocks import placing


async def remove_surplus(holders: BlockServerGroup, verified: Sequence[BlockCopies], suspects: Container[int]) -> int:
    """Remove the unpinned surplus copies of blocks that were just read from all servers, and return their number.

    A block keeps all its copies unless each preferred server has served it and is not among the ``suspects``.

    The surplus copies are first marked as garbage.  Then the preferred servers unmark their copies and confirm that
    they still have them.  Only then are the marked copies deleted.
    """
    blocks = holders.blocks
    removed = list[bool]()
    preferred = {copies.name: placing.preferred(holders.quorums, copies.name) for copies in verified}
    surplus: defaultdict[int, list[bytes]] = defaultdict(list)
    for copies in verified:
        if _is_complete(copies, preferred[copies.name], suspects):
            for server in copies.servers - preferred[copies.name]:
                surplus[server].append(copies.name)
    marked: dict[int, tuple[list[bytes], int]] = {}
    confirmed: defaultdict[bytes, set[int]] = defaultdict(set)

    async def mark(server: int) -> None:
        if names := surplus[server]:
            names = [name for name, pin in zip(names, await blocks.pinned(server, names), strict=True) if not pin]
            await blocks.condemn(server, names, (await blocks.usage(server)).now_ns)
            marked[server] = names, (await blocks.usage(server)).now_ns

    async def confirm(server: int) -> None:
        wanted = {name for names, _ in marked.values() for name in names if server in preferred[name]}
        for name in await _unmark(blocks, server, sorted(wanted)):
            confirmed[name].add(server)

    async def delete(server: int) -> None:
        names, marked_ns = marked.get(server, ([], 0))
        removed.extend(await blocks.delete(server, [n for n in names if confirmed[n] == preferred[n]], marked_ns))

    if surplus and blocks.cluster.resize is None:
        if any(client.quota_bytes is not None for client in blocks.cluster.clients):
            await _keep_charged(holders, surplus, preferred)
        for step in (mark, confirm, delete):
            await holders.each(step, allowed_s=1.0)
    return sum(removed)


async def _keep_charged(
    holders: BlockServerGroup, surplus: dict[int, list[bytes]], preferred: Mapping[bytes, set[int]]
) -> None:
    """Take the copies out of ``surplus`` that count against a quota, unless b+1 preferred ones do too.

    Otherwise a client could avoid the preferred servers, and get its quota back at each scrub.
    """
    names = sorted({name for some in surplus.values() for name in some})
    charged: dict[int, set[bytes]] = {}

    async def ask(server: int) -> None:
        charged[server] = set(compress(names, await holders.blocks.charged(server, names)))

    await holders.each(ask, allowed_s=1.0)
    paid = {name for name in names if sum(name in charged.get(s, ()) for s in preferred[name]) > holders.quorums.b}
    for server, some in surplus.items():
        surplus[server] = [name for name in some if name in paid or name not in charged.get(server, some)]


def _is_complete(copies: BlockCopies, preferred: set[int], suspects: Container[int]) -> bool:
    return all(server in copies.servers and server not in suspects for server in preferred)


async def _unmark(blocks: BlockClient, server: int, names: Sequence[bytes]) -> list[bytes]:
    """Unmark blocks, so that no running gc can delete them, and return those that the server still has."""
    await blocks.pardon(server, names)
    return [name for name, has in zip(names, await blocks.has(server, names), strict=True) if has]
