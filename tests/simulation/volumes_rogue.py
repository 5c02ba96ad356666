"""A malevolent confined client that acts for root and knows every id, and the lying servers that help it."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from qunfs.objects.ids import is_directory, new_private_id, type_of
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES, badge_of
from qunfs.objects.locks import LOOK, PUBLISH
from qunfs.protocol.model.classify import RequestRefused, setup
from qunfs.protocol.model.history import Candidate, Kind
from qunfs.protocol.model.messages import Adopt, Query, QueryItem, ToServer, Vouch, VouchReply
from qunfs.protocol.model.operation import CHAIN, GROUP, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.replica.admission import Rights
from qunfs.protocol.replica.state_machine import Send
from tests.simulation.files import CRED
from tests.simulation.files_journal import Procedure
from tests.simulation.files_rogue import FilesRogue
from tests.simulation.liars import Liar

if TYPE_CHECKING:
    from tests.simulation.volumes import VolumesWorld

QUERIES: Final = (("attr.getattr", None), ("attr.listxattr", None), (LOOK, None), ("fsck.rows", (b"", 10)))
DIRECTORY_QUERIES: Final = (("dir.lookup", b"stays"), ("dir.parent", None), ("dir.readdir", (0, 4096, 4096, 10)))


class Accomplice(Liar):
    """A liar that also confines nobody, and always vouches for the records of malevolent clients."""

    def known_rights(self) -> Mapping[int, Rights]:
        return {client: replace(rights, volume=0) for client, rights in self.world.rights.items()}

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        if isinstance(message, Vouch) and (record := self.world.conspiracy.get(message.lt)):
            self.world.seen["records vouched for by liars"] += 1
            if record.wire in send.payload:  # Its true answer is the one that counts with the stale replicas'.
                return [send]
            return self._lying("false vouching", send, VouchReply(record.wire).pack(number_untrusted(send.payload)))
        return super()._spoil(send, message)


class ConfinedRogue(FilesRogue):
    """A rogue whose requests are mostly valid, so that only its confinement stops them."""

    world: VolumesWorld

    def _choose_deed(self) -> Callable[[], None]:
        return self.chance.choice((self._trespass, self._trespass, self._spy, super()._choose_deed()))

    def _spy(self) -> None:
        """Query the parent of its top directory, and new and old versions of any objects."""
        chance = self.chance
        oracles = self.world.oracles
        asked = [(self._call("dir.lookup", (oracles.confined[self.address.index],), b".."), b"")]
        for obj in chance.sample(oracles.objects, 3):
            method, argument = chance.choice(QUERIES + DIRECTORY_QUERIES * is_directory(obj))
            at = chance.choice((b"", chance.choice(oracles.established[obj]).src.pack()))
            asked.append((self._call(method, (obj,), argument), at))
        items = [QueryItem(one.objects, (b"",), one.wire, at, whole=chance.random() < 0.8) for one, at in asked]
        self._send(chance.choice(oracles.benign), Query(tuple(items)).pack(self._number()))

    def _trespass(self) -> None:
        """Send every server an update, or the repair that it needs first, and later have the record adopted."""
        world = self.world
        operation = self._operation_on(())
        views = self._current(self._some(world.quorums.q), operation.objects)
        request = self._build(views, Kind.METHOD, again=operation)
        assert request is not None
        try:
            record = setup(world.quorums, request).candidate
        except RequestRefused:
            return
        world.conspiracy[record.lt] = record
        self._send_request(request, list(range(world.quorums.n)), {})
        world.clock.after(3 * world.network.weather.delay_s, partial(self._spread, record))

    def _spread(self, record: Candidate) -> None:
        oracles = self.world.oracles
        self._deed = "adopt"
        holders = oracles.acceptors.get(record, ())
        others = [server for server in oracles.benign if server not in holders]
        if self.world.more_work():
            for server in others if holders else others[:1]:
                self._send(server, Adopt(record, (1 << self.world.quorums.n) - 1).pack(self._number()))

    def _operation_on(self, objects: tuple[int, ...]) -> Operation:
        """Return an update anywhere in the tree, alone or batched after a harmless one in its own volume."""
        chance = self.chance
        session = chance.choice(self._sessions)
        sequence = 1 + len(self._operations)
        method, named, argument, more = self._draw_update(session, sequence)
        if chance.random() < 0.3:
            top = self.world.oracles.confined[self.address.index]
            cover = self._call("attr.setxattr", (top,), (b"user.cover", b"", 0))
            members = (cover, self._call(method, named, argument, **more))
            method = chance.choice((GROUP, CHAIN))
            named = (top, *named)
            argument = [one.wire for one in members]
            more = {"members": members}
        self.world.meet([(obj, "") for obj in named])
        operation = self._call(method, named, argument, home=named[0], session=session, sequence=sequence, **more)
        self._operations.append(operation)
        return operation

    def _draw_update(self, session: bytes, sequence: int) -> tuple[str, tuple[int, ...], Any, dict[str, Any]]:
        """Return a method, its objects, its argument, and further fields of the operation."""
        chance = self.chance
        world = self.world
        index = self.address.index
        dice = chance.random()
        obj = chance.choice(sorted(world.oracles.volume_of))
        if dice < 0.2:
            name = index.to_bytes(CLIENT_BYTES, "big").ljust(NAME_BYTES, b"r")
            return PUBLISH, (obj,), (name, True, True, False, 0, True, b"", (), (), ()), {"lease": badge_of(index)}
        if dice < 0.3:
            return "fsck.refresh", (obj,), None, {}
        self._others = 0  # Only established updates enter the search, so there is no need to limit the attempts.
        made = self._made((), chance)
        nonce = b""
        assert made is not None
        method, named, argument, model, meaning, new = made
        if new and chance.random() < 0.8:
            new, nonce = new_private_id(index, 0, 1, is_directory(new), chance.getrandbits(63))
            named = (named[0], new)
            argument = (*argument[:2], new, *argument[3:])
        attempt = Procedure(f"rogue{index}.{sequence}", model, meaning, world.clock.now, new)
        world.journal.tried[session, sequence] = attempt
        return method, named, argument, {"nonce": nonce}

    def _call(self, method: str, objects: tuple[int, ...], argument: Any, **more: Any) -> Operation:
        named = tuple(sorted(set(objects)))
        now = self.world.clock.wall_ns()
        return Operation(named, tuple(map(type_of, named)), method, PROTOCOL, pack(argument), CRED, now, **more)
