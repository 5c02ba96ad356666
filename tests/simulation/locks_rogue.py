"""A malevolent client that abuses claims.  It may act for one user, who may open only the first file."""

from functools import partial
from typing import TYPE_CHECKING, Final

from qunfs.client.locks.claims import Claim, ClaimClient, FileClaims
from qunfs.client.locks.ranges import EVERYTHING, Span
from qunfs.objects.codes import nfsstat3
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES, client_of
from qunfs.objects.locks import CLIENT_CLAIMS_MAX, HELD_MAX
from qunfs.protocol.model.errors import OperationRefused, QunfsError, cause_of
from qunfs.protocol.model.operation import Credentials
from tests.simulation.files import Core
from tests.simulation.locks_oracles import CELLS, RECORD
from tests.simulation.locks_tasks import Process
from tests.simulation.oracles import Violation

if TYPE_CHECKING:
    from tests.simulation.locks import LocksWorld

MALLORY: Final = Credentials(666, 666)
DEEDS: Final = ("breaking", "breaking", "squatting", "flooding", "grabbing", "posing", "trespassing", "nagging")


class Intruder(Process):
    """A deed that the rules leave no way to succeed takes effect when it is refused."""

    world: LocksWorld

    def __init__(self, world: LocksWorld, index: int) -> None:
        super().__init__(world, index, 0)
        self._claims = ClaimClient(Core(), index)

    def abuse(self, deed: str) -> None:
        self.begin(partial(self._abuse, deed))

    async def _abuse(self, deed: str) -> None:
        obj = self.world.files[deed == "trespassing"]
        self.world.trace(f"{self.address} is {deed}")
        self.world.effects.told(deed)
        (view,) = await self._claims.look_at([obj], MALLORY)
        victims = [claim for claim in view.claims if claim.client != self.address.index]
        if await getattr(self, f"_{deed}")(obj, self.chance.choice(victims) if victims else None):
            self.world.effects.took_effect(deed)

    def _own(self, **spans: tuple[Span, ...]) -> Claim:
        name = self.address.index.to_bytes(CLIENT_BYTES, "big") + self.chance.randbytes(NAME_BYTES - CLIENT_BYTES)
        return Claim(name, **spans)

    async def _publish(self, obj: int, claim: Claim, claims: ClaimClient | None = None) -> FileClaims | None:
        try:
            return await (claims or self._claims).publish(obj, claim, MALLORY, is_new=True)
        except QunfsError as error:
            if not isinstance(cause_of(error), OperationRefused):  # A refused retry raises OutcomeUnknown.
                raise
            return None

    async def _breaking(self, obj: int, victim: Claim | None) -> bool:
        if victim is None:
            return False
        self.world.journal.forced.add(victim.name)
        return _is_ok(await self._claims.revoke(obj, victim, MALLORY))

    async def _nagging(self, obj: int, victim: Claim | None) -> bool:
        """It recalls a claim again and again, which withdraws any offer, perhaps while that is being accepted."""
        return victim is not None and any([_is_ok(await self._claims.ask(obj, victim, MALLORY)) for _ in range(5)])

    async def _squatting(self, obj: int, _: Claim | None) -> bool:
        """It waits for everything, and never answers."""
        self.world.journal.squatted.add(obj)
        return _is_ok(await self._publish(obj, self._own(wanted=(EVERYTHING,))))

    async def _flooding(self, obj: int, _: Claim | None) -> bool:
        self.world.journal.squatted.add(obj)
        spans = tuple(Span(RECORD, at, at + 1, False) for at in range(CELLS, CELLS + HELD_MAX + 1))
        await self._publish(obj, self._own(wanted=spans))
        views = [await self._publish(obj, self._own(wanted=spans[:1])) for _ in range(CLIENT_CLAIMS_MAX + 1)]
        return not _is_ok(views[-1])

    async def _grabbing(self, obj: int, victim: Claim | None) -> bool:
        """It says that it holds what another does."""
        self.world.journal.squatted.add(obj)
        return victim is not None and not _is_ok(await self._publish(obj, self._own(held=(EVERYTHING,))))

    async def _posing(self, obj: int, victim: Claim | None) -> bool:
        """It gives another's claim back, with its own badge and with the other's."""
        for client in () if victim is None else (self.address.index, client_of(victim.name)):
            if await self._publish(obj, Claim(victim.name), ClaimClient(Core(), client)) is not None:
                raise Violation(f"rights: {self.address} has published the claim of another client")
        return victim is not None

    async def _trespassing(self, obj: int, victim: Claim | None) -> bool:
        views = [await self._publish(obj, self._own(wanted=(EVERYTHING,)))]
        if victim is not None:
            views += [await call(obj, victim, MALLORY) for call in (self._claims.ask, self._claims.revoke)]
        if any(map(_is_ok, views)):
            raise Violation(f"rights: {self.address} has changed the claims on a file that it may not open")
        return victim is not None


def _is_ok(view: FileClaims | None) -> bool:
    return view is not None and view.status is nfsstat3.NFS3_OK
