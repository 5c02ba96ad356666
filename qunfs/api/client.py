"""The client for Python programs, which runs NFSv3 procedures and the methods of user-defined types."""

import re
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

import trio

from qunfs.admin.config_following import follow_file
from qunfs.admin.health.status_queries import status_through
from qunfs.api.clusters import as_cluster
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome, register
from qunfs.api.own_types.object_type import MethodError, UserDefinedMethod
from qunfs.api.own_types.values import encoded, packed, unpacked
from qunfs.client.driver.client import QuClient, open_client
from qunfs.client.vfs.remote_syncs import RemoteSyncs
from qunfs.cluster import Cluster, fork_check
from qunfs.cluster.credentials import credentials_of
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY
from qunfs.objects.own_type_ids import OWN_TYPE, id_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import (
    KeysRefused,
    LocalError,
    OperationRefused,
    OutcomeUnknown,
    UnknownMethod,
    Unrepairable,
    WrongType,
)
from qunfs.protocol.model.messages import Query, QueryItem, QueryReply
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import Code, Credentials, Operation
from qunfs.protocol.model.packing import pack

_CHECK_S: Final = 0.25
"""Interval between checks for slow calls, and the time after which a call is first checked for disagreeing replicas."""
_ANSWER_S: Final = 2.0
"""How long the check for disagreement waits for each replica's answer."""
_NOT_DETERMINISTIC: Final = (
    "it is not deterministic: on the same state it gives different results or changes; "
    "use no clock, randomness, global variable or order of a set, and stay well below a second"
)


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

    async def call[**P, R](self, method: UserDefinedMethod[P, R], name: str, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a query or an update on the object of this name, and return its result.  Wait until a quorum replies.

        Raise MethodError, OutcomeUnknown or OperationRefused if the call fails, and TypeError or ValueError for
        arguments that cannot be sent.
        """
        if not isinstance(method, UserDefinedMethod):
            raise TypeError(f"{method!r} is neither a query nor an update of an ObjectType")
        if self._core.volume:
            raise OperationRefused("a client that is confined to a volume cannot use own types: connect as another")
        encoded(name, "the name of an object")
        arguments = packed([list(args), kwargs], "the list of arguments")
        if self._registry.find(method.trial, method.of.version) is None:
            register(self._registry, method)
        # Serialize this client's updates of an object, or each would invalidate the others' dry runs.
        if method.is_update:
            async with self._locks.setdefault(id_of(method.of.name, name), trio.Lock()):
                outcome = await self._outcome(method, name, arguments)
        else:
            outcome = await self._outcome(method, name, arguments)
        if outcome.error:
            raise MethodError(f"{method} of {name!r}: {outcome.error}")
        result: R = unpacked(outcome.result)
        return result

    async def _outcome(self, method: UserDefinedMethod[..., Any], name: str, arguments: bytes) -> CallOutcome:
        """Dry-run a method as a query, then send updates that apply its changes until one finds the expected state.

        A user's method may not be deterministic.  So the update (*commit*) applies only changes that a quorum has
        agreed on in a dry run (*trial*).  If the method now gives others, because another client has changed the
        object, the commit's answer is the next trial.

        If the returned outcome has an error, the call has changed nothing.
        """
        obj = id_of(method.of.name, name)
        token = secrets.token_bytes(TOKEN_BYTES)

        def call(called: str, expected: bytes = b"", since: int = 0) -> Call:
            argument = pack(CallArgument(name, arguments, token, expected, since))
            return Call(called, ((obj, OWN_TYPE),), argument, self._credentials, obj, version=method.of.version)

        waiting = _PendingCall(call(method.trial), trio.current_time() + _CHECK_S)
        self._waiting.add(waiting)
        tried: CallOutcome | None = None
        why = _NOT_DETERMINISTIC
        try:
            with waiting.scope:
                outcome = await self._try(method, waiting.trial)
                while outcome.pending:
                    tried = outcome
                    outcome = await self._commit(method, call(method.commit, tried.pending, tried.updates))
                    if not outcome.result and not outcome.error:  # The commit has taken effect.
                        return tried
                    if outcome.is_open:
                        why = outcome.error
                        break
                    if outcome.updates == tried.updates:  # The same state has given another outcome.
                        break
                else:
                    return outcome
        finally:
            self._waiting.remove(waiting)
        if tried is None:
            return CallOutcome(0, why)
        raise _UpdateInDoubt(f"{method} of {name!r} may or may not take effect, so query before you retry it: {why}")

    async def _try(self, method: UserDefinedMethod[..., Any], trial: Call) -> CallOutcome:
        try:
            (answer,) = await self._core.query(trial)
        except WrongType:
            raise
        except OperationRefused as error:
            raise _unknown(method) from error
        return CallOutcome(*unpacked(answer.value))

    async def _commit(self, method: UserDefinedMethod[..., Any], commit: Call) -> CallOutcome:
        try:
            return CallOutcome(*unpacked(await self._core.update(commit)))
        except KeysRefused:
            raise
        except OutcomeUnknown as unknown:  # Resending is safe: the object detects duplicates by their random id.
            with suppress(OperationRefused, Unrepairable):
                return await self._commit(method, commit)
            raise unknown from None
        except UnknownMethod as error:  # The dry run passed, but an update needs more replicas to know the method.
            raise _unknown(method) from error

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

    async def _disagree(self, trial: Call) -> bool:
        """Return whether more replicas disagree about a dry run on one object version than may be Byzantine.

        That must hold whichever of the answers is taken to be the right one.  Correct replicas then differ, so the
        method is not deterministic.
        """
        cluster = self._core.cluster
        objects = (trial.home,)
        wire = Operation(objects, (OWN_TYPE,), trial.method, trial.version, trial.argument, trial.credentials).wire
        # For each version of the object, and each answer on it, the bitmap of the servers that gave that answer.
        versions: defaultdict[object, defaultdict[bytes, int]] = defaultdict(lambda: defaultdict(int))

        async def ask(server: int) -> None:
            reply = await self._core.ask(server, Query((QueryItem(objects, (b"",), wire),)), _ANSWER_S)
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
        return False


def _without_line(answer: bytes) -> bytes:
    """Return an answer without its error's line number, which differs while a type changes from hash to version."""
    with suppress(Exception):  # A liar may send anything.
        outcome = CallOutcome(*unpacked(answer))
        return pack(outcome._replace(error=re.sub(r" \(line \d+\)$", "", outcome.error)))
    return answer


def _unknown(method: UserDefinedMethod[..., Any]) -> UnknownMethod:
    return UnknownMethod(
        f"replicas do not have the version of {method} that is in {method.of.file}: "
        "give the type to start_cluster on each machine"
    )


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
