"""Updates: a METHOD until it is accepted, repairs in between (Figure 3, ``c_increment``, lines 300-307)."""

from typing import Final

from qunfs.protocol.client.contention import got_on, lost
from qunfs.protocol.client.context import ClientContext, Pause, Queue, Running, ids_and_types
from qunfs.protocol.client.repair import repair
from qunfs.protocol.client.repair_plan import Prepared
from qunfs.protocol.client.update_round import Outcome, UpdateRound, send
from qunfs.protocol.model.errors import LocalError, NoRoom, OperationRefused, WrongClock
from qunfs.protocol.model.messages import Status
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID, VOID_ANSWER, Call, Code, Operation
from qunfs.protocol.model.quorum import mask_of, servers_of

CLOCK_TRIES: Final = 3
_NO_ROOM: Final = "the disks of the replicas are full: free space there"
_CLOCK_DIGITS: Final = 20
_AGO_MAX_NS: Final = 60_000_000_000
"""How long ago an update may say that it has happened: replicas refuse what is far from their own clocks."""


def update(context: ClientContext, call: Call) -> Running:
    """The answer of an update.  Raises LocalError, and OperationRefused when more servers refuse it than can be faulty.

    NoRoom when it is not for full disks and they are: it has not taken effect then, and will not.
    """
    ids, types = ids_and_types(call)
    if call.home not in ids:
        raise LocalError("the home object of an update must be one of its objects")
    yield Queue(ids)
    if _lacks_room(context, call):
        raise NoRoom(_NO_ROOM)
    context.counters["updates"] += 1
    context.sequence += 1
    operation = _stamp(context, call, ids, types, context.sequence)
    fresh, clock_tries, attempt, pauses, paused, ahead = call.fresh, 0, 0, 0, False, 0
    while True:
        prepared = context.planner.method(operation, fresh, ahead)
        if prepared is None:
            yield from repair(context, ids, call.home, ahead)
            prepared = context.planner.method(operation, frozenset())
            if prepared is None:
                continue
        # at first all that is wrong may be that somebody else has been here: others than a quorum need not know
        everyone = call.everyone or attempt > 1 or (attempt > 0 and bool(context.trust.suspicion))
        outcome, phase = yield from send(context, prepared, _whom_to_ask(context, prepared, call.home), everyone)
        if outcome.done:
            if context.losses:
                got_on(context, ids)
            answer = _result(outcome)
            if answer == VOID_ANSWER:
                raise NoRoom(_NO_ROOM)
            return answer
        fresh = frozenset()
        _raise_refusals(context, phase)
        if _refused_by_clock(context, phase):
            clock_tries += 1
            if clock_tries >= CLOCK_TRIES:
                raise WrongClock(_clock_ahead_s(context, phase))
            operation = _stamp(context, call, ids, types, operation.sequence)
        if _lacks_room(context, call):  # replicas may refuse it, and some may have taken it: have that settled
            home = tuple([pair for pair in call.objects if pair[0] == call.home])
            call = Call(VOID, home, NO_ARGUMENT, call.credentials, call.home)
            ids, types = ids_and_types(call)
            operation = _stamp(context, call, ids, types, operation.sequence)
        context.counters["retries"] += 1
        attempt += 1
        turn = phase.turn()
        if turn:
            context.counters["turns awaited"] += 1
            yield Pause(turn)
            pauses, paused = 0, True  # what it goes by is old, and what it is told now is not
            continue
        lost(context, ids)
        if attempt > 1:
            # views without a server that is ahead may call for ever for METHODs which it never takes: a liar shows
            # what they call for and takes none either, or a server that is down showed it once
            ahead = _ahead(phase)
            if context.trust.met_late:  # who is ahead may be one that is done without because its times are late
                context.trust.reconsider()
            # a try after a pause shows histories as old as that, and meets all that others did meanwhile; so the next
            # goes by what it was shown, at once
            paused = not (ahead and paused)
            if paused:
                pauses += 1
                yield context.backoff(pauses + 1)


def _whom_to_ask(context: ClientContext, prepared: Prepared, home: int) -> int:
    """The object whose preferred quorum an update is sent to: the home, or another of its with less to fetch there.

    A server that lacks the version which an object's method is to run on has to fetch it from others first (paper
    section 3.7).  Who has it is what the histories say that the client holds.
    """
    views = prepared.request.views
    if len(views) == 1:
        return home
    n, reachable = context.quorums.n, context.rpc.reachable
    places = {home % n: home}
    for view in views:
        places.setdefault(view.obj % n, view.obj)
    if len(places) == 1:
        return home
    lacking = [
        ~sum(held.servers for held in context.cache.of(view.obj) if held.history.head.src == record.src)
        for view, record in zip(views, prepared.made.conditioned, strict=True)
        if view.groups
    ]
    fewest, chosen = -1, home
    for obj in places.values():
        order = [server for server in context.trust.preference(obj).to_ask if server in reachable]
        asked = mask_of(context.quorums.to_ask(0, order, context.quorums.q))
        fetches = sum((asked & mask).bit_count() for mask in lacking)
        if fewest < 0 or fetches < fewest:
            fewest, chosen = fetches, obj
    return chosen


def _lacks_room(context: ClientContext, call: Call) -> bool:
    """Whether an update is not for full disks, and they are."""
    if not context.shortage.prevents_growth(context.rpc.here):
        return False
    method = context.registry.find(call.method, call.version)
    return method is not None and method.grows


def _stamp(
    context: ClientContext, call: Call, ids: tuple[int, ...], types: tuple[str, ...], sequence: int
) -> Operation:
    now, session = context.wall_ns(), context.identity.session
    if call.time and now - _AGO_MAX_NS < call.time < now:
        now = call.time
    return Operation(
        ids, types, call.method, call.version, call.argument, call.credentials, now, call.home, session, sequence
    )


def _result(outcome: Outcome) -> bytes:
    if outcome.code in (Code.OK, Code.FAILED):
        return outcome.answer
    raise OperationRefused(f"replicas refused the operation: {outcome.code.name.lower().replace('_', ' ')}")


def _ahead(phase: UpdateRound) -> int:
    """The servers that say that later things have happened than the METHOD is conditioned on."""
    failed = 0
    for reply, servers in phase.update_replies():
        if reply.status is Status.FAIL:
            failed |= servers
    return failed


def _raise_refusals(context: ClientContext, phase: UpdateRound) -> None:
    """Fail the operation when more replicas refuse it than can be faulty: some may know older rights."""
    texts: dict[bytes, int] = {}
    for reply, servers in phase.update_replies():
        if reply.status is Status.REFUSED:
            texts[reply.answer] = texts.get(reply.answer, 0) | servers
    for text, mask in texts.items():
        if context.quorums.exceeds_faulty(mask):
            raise OperationRefused(f"replicas refuse the operation: {text.decode(errors='replace')}")


def _clock_ahead_s(context: ClientContext, phase: UpdateRound) -> float:
    """How far this client's clock is ahead of that of the middle one of the replicas that refuse it."""
    now = context.wall_ns()
    told = [
        now - int(reply.answer[:_CLOCK_DIGITS])
        for reply, servers in phase.update_replies()
        if reply.status is Status.TIME and reply.answer.isdigit()
        for _ in servers_of(servers)
    ]
    return sorted(told)[len(told) // 2] / 1e9 if told else 0.0


def _refused_by_clock(context: ClientContext, phase: UpdateRound) -> bool:
    late = 0
    for reply, servers in phase.update_replies():
        if reply.status is Status.TIME:
            late |= servers
    return context.quorums.exceeds_faulty(late)
