"""The client's side of one call of a user-defined method: a dry run, then updates that apply its changes.

A user's method may not be deterministic.  So the update (*commit*) applies only changes that a quorum has agreed on in
a dry run (*trial*).  If the method now gives others, because another client has changed an object or the commit had to
be sent with a later time, the commit's answer is the next trial.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from qunfs.api.own_types.execution import CallArgument, CallOutcome, ids_of
from qunfs.api.own_types.object_type import UserDefinedMethod
from qunfs.api.own_types.values import unpacked
from qunfs.client.driver.client import QuClient
from qunfs.objects.own_type_ids import OWN_TYPE
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import (
    KeysRefused,
    OperationRefused,
    OutcomeUnknown,
    UnknownMethod,
    Unrepairable,
    WrongType,
)
from qunfs.protocol.model.operation import Credentials

_NOT_DETERMINISTIC: Final = (
    "it is not deterministic: on the same state it gives different results or changes; "
    "use no clock, randomness, global variable or order of a set, and stay well below a second"
)


class Invocation:
    """A call in progress."""

    def __init__(
        self, core: QuClient, method: UserDefinedMethod[..., Any], call: CallArgument, user: Credentials, time_ns: int
    ) -> None:
        self._core = core
        self._method = method
        self._call = call
        ids = ids_of(method, call.name)
        objects = tuple((obj, OWN_TYPE) for obj in ids)
        version = method.of.version
        self.trial: Final = Call(method.trial, objects, call.packed(), user, ids[0], version=version, time=time_ns)
        self.may_take_effect = False
        """True once a commit has been sent."""
        self.obstacle = _NOT_DETERMINISTIC
        """Why the call has no outcome, if it ends without one."""

    async def run(self) -> CallOutcome | None:
        """Return the outcome, or None if it stays open.  An outcome with an error has changed nothing."""
        is_transaction = self._method.is_transaction
        # A snapshot of several objects takes a second read.  Changes need none, because their commit reads again.
        outcome = await self._try(replace(self.trial, may_be_torn=is_transaction))
        if is_transaction and not outcome.pending:
            outcome = await self._try(self.trial)
        while outcome.pending:
            tried = outcome
            self.may_take_effect = True
            outcome = await self._commit(self.commit_of(tried))
            if not outcome.result and not outcome.error:  # The commit has taken effect.
                return tried
            if outcome.is_open:
                self.obstacle = outcome.error
                return None
            if outcome.inputs == tried.inputs:
                return None
        return outcome

    def commit_of(self, tried: CallOutcome) -> Call:
        """Return the update that applies the changes of a dry run."""
        is_private = self._method.is_transaction or tried.time_ns != 0
        call = self._call._replace(expected=tried.pending, since=tried.updates, is_private=is_private)
        time_ns = tried.time_ns or self.trial.time
        return replace(self.trial, method=self._method.commit, argument=call.packed(), time=time_ns)

    async def _try(self, trial: Call) -> CallOutcome:
        try:
            (answer,) = await self._core.query(trial)
        except WrongType:
            raise
        except OperationRefused as error:
            raise _unknown(self._method) from error
        return CallOutcome(*unpacked(answer.value))

    async def _commit(self, commit: Call) -> CallOutcome:
        try:
            return CallOutcome(*unpacked(await self._core.update(commit)))
        except KeysRefused:
            raise
        except OutcomeUnknown as unknown:  # Resending is safe: the object detects duplicates by their random id.
            with suppress(OperationRefused, Unrepairable):
                return await self._commit(commit)
            raise unknown from None
        except UnknownMethod as error:  # The dry run passed, but an update needs more replicas to know the method.
            raise _unknown(self._method) from error


def _unknown(method: UserDefinedMethod[..., Any]) -> UnknownMethod:
    return UnknownMethod(
        f"replicas do not have the version of {method} that is in {method.of.file}: "
        "give the type to start_cluster on each machine"
    )
