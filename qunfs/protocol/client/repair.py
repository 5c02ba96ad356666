"""Repair: barriers, copies and inline repairs (Figure 3, ``c_repair``, lines 500-507)."""

from typing import Final

from qunfs.protocol.client.contention import lost, take_turn
from qunfs.protocol.client.context import ClientContext, Pause, Running
from qunfs.protocol.client.history_read import Reading
from qunfs.protocol.client.repair_plan import Inline, NeedObjects, Plan, Ready, Repair, Stuck
from qunfs.protocol.client.update_round import adopt, send
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import QueryItem

_TOGETHER_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max


def repair(context: ClientContext, wanted: tuple[int, ...], home: int, ahead: int = 0) -> Running:
    """Barriers, copies and inline repairs until every wanted object calls for a METHOD.

    ``ahead``: servers that took no METHOD, so go at first by what they show.  When candidates overlap in a chain of
    more objects than fit into one read, it is cut where the wanted objects are.
    """
    need = aim = everything = frozenset(wanted)
    turn, alone, too_late, wait, rested, done, contended = 0, False, False, 0.0, 0, False, False
    while True:
        is_told = done and (turn < 2 or rested > 0)
        if turn > 1 or wait:  # before the read: a plan must not outlive the histories it shows
            context.trust.reconsider(in_vain=not contended)
            if wait:
                yield Pause(wait)
                wait, rested = 0.0, turn
            elif not (done and rested):  # who gets on in its turn has no reason to pause
                yield context.backoff(turn - rested, context.trust.stretch() if too_late else 1)
            if rested:  # no step on some of the objects keeps others from the rest
                take_turn(context, need)
        too_late = done = contended = False
        plan = context.planner.repair(need, tuple(sorted(aim)), turn, 0, alone) if is_told else Stuck()
        everyone = turn > 1 or bool(context.trust.suspicion)
        if not _copies(plan):  # or the replies to a barrier say all that this has to show
            yield JointRead(context, need, tuple(sorted(aim)), home, everyone)
            plan = context.planner.repair(need, tuple(sorted(aim)), turn, ahead if turn == 0 else 0, alone)
        if isinstance(plan, Ready):
            if aim == everything:
                return
            need = aim = everything
            continue
        if isinstance(plan, NeedObjects) and not alone and len(need | plan.objects) <= _TOGETHER_MAX:
            need |= plan.objects
            continue
        turn += 1
        if isinstance(plan, NeedObjects):
            need = frozenset(plan.greatest) if alone else everything
            aim = need & everything
            alone = True
            continue
        if isinstance(plan, Stuck):
            context.counters["stuck"] += 1
            continue
        context.counters["repairs"] += 1
        if isinstance(plan, Inline):
            outcome, phase = yield from adopt(context, plan, home, everyone)
        else:
            outcome, phase = yield from send(context, plan.prepared, home, everyone)
        done = outcome.done
        too_late, contended = phase.too_late and not done, phase.contended
        wait = 0.0 if done else phase.turn()
        if not done and not wait:
            lost(context, need)
        if context.planner.method_views(wanted, frozenset()) is not None:
            return


def _copies(plan: Plan) -> bool:
    return isinstance(plan, Repair) and plan.prepared.request.kind is Kind.COPY


class JointRead(Reading):
    """Current histories of some objects, read together at each server."""

    __slots__ = ("_context", "_wanted")

    def __init__(
        self, context: ClientContext, objects: frozenset[int], wanted: tuple[int, ...], home: int, everyone: bool
    ) -> None:
        order = context.trust.preference(home).to_ask
        super().__init__("READ", order, context.cache, (tuple(sorted(objects)),), want_auth=True, everyone=everyone)
        self._context, self._wanted = context, wanted

    def items(self, claims: tuple[bytes, ...], _chosen: bool) -> tuple[QueryItem, ...]:
        return (QueryItem(self.objects[0], claims, want_auth=True),)

    def judge(self, final: bool) -> bool | None:
        """True when the wanted objects call for a METHOD, or when nobody else will reply soon."""
        if not self._context.quorums.contains_quorum(self.replied):
            return None
        return True if final or self._context.planner.method_views(self._wanted, frozenset()) is not None else None
