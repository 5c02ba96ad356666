"""Read leases for the clients of ``replicated_qu``, which have none."""

from collections import defaultdict
from functools import partial

from qunfs.client.vfs.leased_answers import view_of
from qunfs.nfs.calls import parse_answer
from qunfs.protocol.client.read_leases import LeasedVersion


class Leases:
    """A stand-in for read leases: a mount keeps its answers about each object that is not busy, until that changes."""

    def __init__(self, core, other_core):
        self.busy = set()
        self._held = defaultdict(partial(LeasedVersion, b""))
        core.query = partial(self._query, core.query)
        for each in (core, other_core):
            each.update = partial(self._update, each.update)

    def leased(self, obj, who):
        return None if obj in self.busy else view_of(obj, self._held[obj], who)

    async def _query(self, query, *calls):
        held = [self._held[call.objects[0][0]] for call in calls]
        answers = await query(*calls)
        for version, call, answer in zip(held, calls, answers, strict=True):
            version.answers[call.method, call.argument, call.credentials] = answer.value, None
            if answer.followed:
                child = parse_answer(answer.value).result[0]
                self._held[child].answers["attr.getattr", b"", call.credentials] = answer.followed, None
        return answers

    async def _update(self, update, call):
        for obj, *_ in call.objects:
            self._held.pop(obj, None)
        return await update(call)
