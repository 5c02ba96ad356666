"""The client for Python programs, which runs NFSv3 procedures and the methods of user-defined types."""

import re
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, overload
from weakref import WeakValueDictionary

import trio

from qunfs.admin.config_following import follow_file
from qunfs.admin.health.status_queries import status_through
from qunfs.api.arguments import as_cluster
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome, ids_of, register
from qunfs.api.own_types.invocation import Invocation
from qunfs.api.own_types.object_type import MethodError, State, UserDefinedMethod
from qunfs.api.own_types.values import packed, unpacked
from qunfs.client.driver.client import QuClient, open_client
from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs.remote_syncs import RemoteSyncs
from qunfs.cluster import Cluster, fork_check
from qunfs.cluster.credentials import credentials_of
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY
from qunfs.protocol.client.context import ids_and_types
from qunfs.protocol.client.query_rule import Versions
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import (
    LocalError,
    OperationRefused,
    OutcomeUnknown,
)
from qunfs.protocol.model.messages import Query, QueryItem, QueryReply
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import Code, Credentials, Operation

_CHECK_S: Final = 0.25
"""Interval between checks for slow calls, and the time after which a call is first checked for disagreeing replicas."""
_ANSWER_S: Final = 2.0
"""How long the check for disagreement waits for each replica's answer."""


class _UpdateInDoubt(OutcomeUnknown, OperationRefused):
    """Raised when an update of a user-defined type may or may not take effect.

    It is also an OperationRefused, as docs/reference/api.md promises.
    """


@dataclass(eq=False, slots=True)
class _PendingCall:
    """A call in progress.  Its scope is cancelled if the replicas disagree, because it might then never finish."""

    trial: Call
    """The call's dry run, which the check for disagreement sends to each replica."""
    check_at: float
    pause_s: float = _CHECK_S
    """The current interval between checks, which doubles after each."""
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class _Service(MetadataService):
    """The NFSv3 procedures, with a RENAME that waits for a file's sync as a mount's does."""

    def __init__(self, core: QuClient) -> None:
        super().__init__(core, core.cluster.n, secrets.randbits)
        self._syncs = RemoteSyncs(core, self)

    async def _may_replace(self, cred: Credentials, obj: int, /) -> bool:
        return await self._syncs.wait(cred, obj)


class Client:
    """A connection to a cluster, created by :func:`connect`.  Any number of tasks may use it at once."""

    def __init__(self, core: QuClient, name: str | None, registry: Registry) -> None:
        self._core = core
        self._registry = registry
        self._credentials = credentials_of(core.cluster.client(name))
        self._waiting: set[_PendingCall] = set()
        self._locks: WeakValueDictionary[int, trio.Lock] = WeakValueDictionary()
        """Map from an object's id to the lock that serializes this client's updates of it."""
        self.nfs: Final[MetadataService] = _Service(core)
        """The file system's namespace, with one method for each NFSv3 procedure."""
        self.root: Final = self.nfs.root
        """The handle at which paths start: ``ROOT``, or the top of the volume to which this client is confined."""

    @overload
    async def call[**P, R](
        self, method: UserDefinedMethod[P, R, State], name: str, /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def call[**P, R](
        self,
        method: UserDefinedMethod[P, R, Sequence[State]],
        name: Sequence[str],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R: ...
    async def call(
        self, method: UserDefinedMethod[..., Any], name: str | Sequence[str], /, *args: Any, **kwargs: Any
    ) -> Any:
        """Run a method on the object of this name, or a transaction on those of a list, and return its result.

        Wait until a quorum replies.  Raise MethodError, OutcomeUnknown or OperationRefused if the call fails, and
        TypeError or ValueError for arguments that cannot be sent.
        """
        if not isinstance(method, UserDefinedMethod):
            raise TypeError(f"{method!r} is neither a query nor an update of an ObjectType")
        if self._core.volume:
            raise OperationRefused("a client that is confined to a volume cannot use own types: connect as another")
        ids = ids_of(method, name)
        arguments = packed([list(args), kwargs], "the list of arguments")
        call = CallArgument(name if isinstance(name, str) else tuple(name), arguments, secrets.token_bytes(TOKEN_BYTES))
        if self._registry.find(method.trial, method.of.version) is None:
            register(self._registry, method)
        # Serialize this client's updates of an object, or each would invalidate the others' dry runs.
        async with AsyncExitStack() as locks:
            for obj in sorted(ids) if method.is_update else ():  # One order for all rules out a deadlock.
                await locks.enter_async_context(self._locks.setdefault(obj, trio.Lock()))
            invocation = Invocation(self._core, method, call, self._credentials, WALL.now())
            outcome = await self._watched(invocation)
        if outcome is None and invocation.may_take_effect:
            doubt = "may or may not take effect, so query before you retry it"
            raise _UpdateInDoubt(f"{method} of {name!r} {doubt}: {invocation.obstacle}")
        if outcome is None or outcome.error:
            raise MethodError(f"{method} of {name!r}: {outcome.error if outcome else invocation.obstacle}")
        return unpacked(outcome.result)

    async def _watched(self, invocation: Invocation) -> CallOutcome | None:
        """Run a call.  Return None if it has no outcome, or if :meth:`watch` cancels it."""
        waiting = _PendingCall(invocation.trial, trio.current_time() + _CHECK_S)
        self._waiting.add(waiting)
        try:
            with waiting.scope:
                return await invocation.run()
            return None
        finally:
            self._waiting.remove(waiting)

    async def watch(self) -> None:
        """Cancel slow calls on which the replicas disagree.  Each call is checked at doubling intervals."""
        while True:
            await trio.sleep(_CHECK_S)
            for waiting in list(self._waiting):
                if waiting in self._waiting and trio.current_time() >= waiting.check_at:
                    if await self._disagree(waiting.trial):
                        waiting.scope.cancel()
                    waiting.pause_s *= 2
                    waiting.check_at = trio.current_time() + waiting.pause_s

    async def _disagree(self, trial: Call, at: bytes = b"") -> bool:
        """Return whether more replicas disagree about a dry run on one object version than may be Byzantine.

        That must hold whichever of the answers is taken to be the right one.  Correct replicas then differ, so the
        method is not deterministic, or they run different code.  ``at`` has the versions, by default the newest.
        """
        cluster = self._core.cluster
        ids, types = ids_and_types(trial)
        wire = Operation(ids, types, trial.method, trial.version, trial.argument, trial.credentials, trial.time).wire
        # For each version of the object, and each answer on it, the bitmap of the servers that gave that answer.
        versions: defaultdict[Versions, defaultdict[bytes, int]] = defaultdict(lambda: defaultdict(int))

        async def ask(server: int) -> None:
            reply = await self._core.ask(server, Query((QueryItem(ids, (b"",) * len(ids), wire, at),)), _ANSWER_S)
            if isinstance(reply, QueryReply) and reply.results and reply.results[0].code is Code.OK:
                versions[reply.results[0].lts][_without_line(reply.results[0].answer)] |= 1 << server

        async with trio.open_nursery() as nursery:
            for server in set(range(cluster.n)).difference(self._core.unreached()):
                nursery.start_soon(ask, server)
        for servers_by_answer in versions.values():
            # Each server gave one answer, so the bitmaps are disjoint and their sum is their union.
            answering = sum(servers_by_answer.values())
            dissenters = [answering & ~servers for servers in servers_by_answer.values()]
            if all(cluster.quorums.exceeds_malevolent(servers) for servers in dissenters):
                return True
        # A liar may invent a version, which nobody could answer for.
        real = [lts for lts, servers in versions.items() if cluster.quorums.exceeds_malevolent(sum(servers.values()))]
        if at or len(versions) < 2 or not real:
            return False
        # Replicas with one code may accept a commit again and again, and so never share their newest version.
        return await self._disagree(trial, b"".join(lt.pack() for lt in min(real)))


def _without_line(answer: bytes) -> bytes:
    """Return an answer without its error's line number, which differs while a type changes from hash to version."""
    with suppress(Exception):  # A liar may send anything.
        outcome = CallOutcome(*unpacked(answer))
        return outcome._replace(error=re.sub(r" \(line \d+\)$", "", outcome.error)).packed()
    return answer


@asynccontextmanager
async def connect(cluster: Cluster, client: str | None = None) -> AsyncIterator[Client]:
    """Open a client under one of the cluster's client names (by default the first).  The program must run trio.

    Raise LocalError if the cluster has no client of that name, or if its keys are missing.
    """
    try:
        trio.lowlevel.current_task()
    except RuntimeError:
        raise LocalError("a client needs trio: use trio.run, in a thread of its own if asyncio runs here") from None
    cluster = as_cluster(cluster)
    cluster.require_original()
    raised: BaseException | None = None
    registry = REGISTRY.copy()  # A copy keeps this client's user-defined methods out of the global registry.
    async with open_client(fork_check.checked(cluster), client, registry) as core, trio.open_nursery() as nursery:
        connected = Client(core, client, registry)
        nursery.start_soon(connected.watch)
        nursery.start_soon(partial(follow_file, core, poll=partial(status_through, core)))
        try:
            yield connected
        except BaseException as error:  # Re-raised below, so that the nurseries do not wrap it in a group.
            raised = error
        nursery.cancel_scope.cancel()
    if raised is not None:
        raise raised
