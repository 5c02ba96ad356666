"""Check that salvage from the fewest disks that should suffice contains everything that is established.

Each set of disks is tried as it is, and with its liar's disk replaced by the worst ones that it could have written.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256
from itertools import combinations
from math import comb
from random import Random
from typing import TYPE_CHECKING

import msgpack

from qunfs.admin.salvage import StoreOrigin, dated, origin_of
from qunfs.maintenance.dump.salvage import pieces_of
from qunfs.maintenance.dump.version_choice import Disk, Offer, Version, VersionChooser
from qunfs.protocol.model.history import ZERO, Candidate, LogicalTimestamp, method, parse_candidate_untrusted
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.oracles import Violation

if TYPE_CHECKING:
    from tests.simulation.world import World

Offers = Mapping[int, Sequence[Offer]]
"""One disk's offers by object."""
SETS_MAX = 500
"""Up to b = 2, that is every set of one size.  With b = 5 there are millions."""


def sets_of(servers: Sequence[int], size: int) -> list[tuple[int, ...]]:
    """Return the sets of so many servers, or a sample if there are too many."""
    if comb(len(servers), size) <= SETS_MAX:
        return list(combinations(servers, size))
    chance = Random(size)
    return [tuple(sorted(chance.sample(servers, size))) for _ in range(SETS_MAX)]


def check_salvage(world: World, stores: Mapping[int, Sequence[VersionStore]] | None = None) -> int:
    """Salvage from sets of r+b servers and from all, and return how many of these sets were current.  Raises Violation.

    ``stores`` maps each server to all its disks, by default the ones in use.  Only what they have committed is read,
    and they are not changed.  The quorums must be a threshold.
    """
    if stores is None:
        stores = {one.index: getattr(one, "_stores", None) or [one.store] for one in world.servers}
    quorums = world.quorums
    checked = 0
    read = {server: [_read(world, store) for store in disks] for server, disks in stores.items()}
    forged = _forgeries(world)
    for servers in dict.fromkeys([*sets_of(sorted(read), quorums.r + quorums.b), tuple(sorted(read))]):
        origins = [(Disk(server, server), origin) for server in servers for origin, _ in read[server]]
        offers = [offered for server in servers for _, offered in read[server]]
        disks = list(zip(dated(quorums, origins), offers, strict=True))
        liars = [server for server in servers if server in world.oracles.malevolent]
        if not _chooser(world, disks).is_complete:
            continue
        checked += 1
        _check(world, disks, bool(liars), f"{servers}")
        # Servers that have been correct so far may still hand in false disks.
        spare = quorums.b - len(world.oracles.malevolent)
        liars += [s for s in servers if s not in liars][checked % 2 :][: max(0, spare)]
        honest = [(disk, offered) for disk, offered in disks if disk.place not in liars]
        for name, lies in forged.items() if liars else ():
            false = [(Disk(owner, liar), lies) for liar in liars for owner in _owners(world, name, liar)]
            _check(world, honest + false, True, f"{servers}, where {liars} show {name}")
    if not world.oracles.malevolent:
        _check_fewer(world, read)
    world.seen["salvages"] += checked
    return checked


def _check_fewer(world: World, read: Mapping[int, Sequence[tuple[StoreOrigin, Offers]]]) -> None:
    """Where nobody lies, any disks that meet every quorum must hold everything, though perhaps more than that."""
    quorums = world.quorums
    for count in range(quorums.n - quorums.q + 1, quorums.r + quorums.b):
        for servers in sets_of(sorted(read), count):
            disks = dated(quorums, [(Disk(s, s), origin) for s in read for origin, _ in read[s]])
            offers = [offered for server in read for _, offered in read[server]]
            some = [(disk, offered) for disk, offered in zip(disks, offers, strict=True) if disk.owner in servers]
            if {disk.owner for disk, _ in some if disk.is_current} == set(servers):
                world.seen["salvages from fewer disks"] += 1
                chooser = _chooser(world, some)
                for obj in world.oracles.objects:
                    _check_kept(world, obj, chooser.choose(obj).versions, f"{servers}")


def _check_kept(world: World, obj: int, chosen: Sequence[Version], which: str) -> None:
    newest = world.oracles.established[obj][-1]
    is_kept = any(newest.src in (one.record.src, one.record.bottom(obj)) for one in chosen)
    if not (is_kept or newest == ZERO or world.oracles.is_dead(obj)):
        raise Violation(f"salvage from {which} takes {[one.record for one in chosen]} of {obj:x}, and loses {newest}")


def _owners(world: World, name: str, liar: int) -> Sequence[int]:
    return range(world.quorums.n) if name == "forgeries" else [liar]


def _read(world: World, store: VersionStore) -> tuple[StoreOrigin, Offers]:
    rows = MemoryRows()
    rows.apply(list(store._rows.scan(b"")))
    for record in store._rows.recovered():
        rows.append(record, 0)
    reopened = VersionStore(rows, world.genesis, world.limits)
    offers = defaultdict(list)
    for obj, digest, _, offer in pieces_of(reopened, _damaged):
        if offer is not None:
            offers[obj].append(Offer(0, parse_candidate_untrusted(offer[0])[0], digest, *offer[1:]))
    origin = origin_of(reopened, world.quorums.n)
    origin.is_whole |= not world.SERVER.BEGINS  # Such a server leaves no note on a disk without objects.
    return origin, offers


def _damaged() -> None:
    raise Violation("salvage: a simulated disk has a damaged object")


def _digest(world: World, obj: int, version: LogicalTimestamp) -> bytes | None:
    state = world.oracles.states.get((obj, version))
    return None if state is None else sha256(b"".join(map(msgpack.packb, state))).digest()


def _forgeries(world: World) -> dict[str, Offers]:
    """Return false disks by name.  They use every version that any correct server has ever held."""
    oracles = world.oracles
    found: dict[str, dict[int, list[Offer]]] = {
        name: defaultdict(list) for name in ("nothing", "all versions", "unfinished updates", "forgeries")
    }
    for obj in oracles.objects:
        newest = oracles.established[obj][-1]
        for record in _versions_ever(world, obj):
            offer = Offer(0, record, _digest(world, obj, record.src), True, oracles.is_final(obj, record.src))
            found["all versions"][obj].append(offer)
            if record.src not in oracles._proven:
                found["unfinished updates"][obj].append(offer)
        later = method(newest.lt._replace(time=newest.lt.time + 9), (obj,), (newest.src,))
        found["forgeries"][obj] += [Offer(0, record, b"false", True, False) for record in (newest, later)]
        found["forgeries"][obj].append(Offer(0, ZERO, b"", True, True))
    return found


def _versions_ever(world: World, obj: int) -> Iterator[Candidate]:
    heads = [history.head for server in world.oracles.benign for history in world.oracles.archive[server, obj]]
    return iter({head.src: head for head in heads if head != ZERO}.values())


def _chooser(world: World, disks: Sequence[tuple[Disk, Offers]]) -> VersionChooser:
    def offers(obj: int) -> list[Offer]:
        return [one._replace(disk=number) for number, (_, offered) in enumerate(disks) for one in offered.get(obj, ())]

    return VersionChooser(world.quorums, [disk for disk, _ in disks], offers)


def _check(world: World, disks: Sequence[tuple[Disk, Offers]], has_liar: bool, which: str) -> None:
    oracles = world.oracles
    chooser = _chooser(world, disks)
    for obj in oracles.objects:
        chosen = chooser.choose(obj).versions
        said = f"salvage from {which} takes {[one.record for one in chosen]} of {obj:x}"
        if any(one.digest != _digest(world, obj, one.record.src) for one in chosen):
            raise Violation(f"{said}, with false rows")
        removal = oracles.established[obj][-1].src if oracles.is_dead(obj) else None
        if removal and chosen and all(one.record.src != removal for one in chosen):
            raise Violation(f"{said}, which is removed")
        _check_kept(world, obj, chosen, which)
        world.seen["salvaged rivals"] += len(chosen) > 1
        for record in [one.record for one in chosen if one.record.src not in oracles._proven]:
            world.seen["salvaged unfinished updates"] += 1
            for other in record.whole:
                if any(one.record.src == record.src for one in chooser.choose(other).versions):
                    continue
                has_moved_on = oracles.is_dead(other) or oracles.established[other][-1].src > record.src
                if not (has_liar and has_moved_on):  # See "What four disks cannot tell" in the manual.
                    raise Violation(f"{said}, but not on {other:x}")
                world.seen["salvaged updates that had lost"] += 1
