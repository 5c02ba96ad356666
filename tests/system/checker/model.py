"""What calls on one set of files may be told.

A call that was acknowledged has taken effect once, between its beginning and its end.  One in doubt has done so at
most once, at any time after its beginning.  Of a counter's change in doubt, the first steps alone may have.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import combinations, pairwise

from tests.simulation.oracles import Violation
from tests.system.checker.history import Call
from tests.system.checker.scripted_worker import FOLDER, LOCK_FILE, TABLE, WON
from tests.system.checker.worker import COUNTERS, FILE, LOGS, ORIGIN, head, state

FIRST_STATE = state(head(0, ORIGIN))
VISIBLE_S = 1.0 + 3.0
"""How long an open descriptor may miss another mount's write: the attribute timeout and a margin for a busy host."""


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise Violation(otherwise)


def judge(calls: Iterable[Call]) -> None:
    """The last call on each file must be an acknowledged read."""
    by_target = defaultdict(list)
    for call in sorted(calls, key=lambda call: call.began):
        by_target[call.target].append(call)
    for target, some in by_target.items():
        try:
            require(some[-1].error is None, f"the last word is with {some[-1]}")
            if target in LOGS:
                _judge_log(some)
            elif target in COUNTERS:
                _judge_counter(some)
            elif target == "jobs":
                _judge_claims(some)
            elif target == "shape":
                _judge_swaps(some)
            elif target.startswith(LOCK_FILE):
                _judge_lock_file(some)
            elif target.startswith(TABLE):
                _judge_table(some)
            elif target != FOLDER:
                _judge_saves(some)
        except Violation as violation:
            raise Violation(f"{target}: {violation}") from None


def judge_progress(calls: Sequence[Call], excused: Mapping[int, Collection[str]]) -> None:
    """``excused``: by mount, the errors that its fault explains.  Reading what another replaces may give ESTALE."""
    for call in calls:
        is_overtaken = call.error == "ESTALE" and call.kind in ("read", "load", "probe")
        if call.error is not None and not is_overtaken:
            require(call.error in excused.get(call.mount, ()), f"{call.target}: no fault explains {call}")
    tried = Counter((call.mount, call.kind) for call in calls)
    done = Counter((call.mount, call.kind) for call in calls if call.error is None)
    for (mount, kind), number in tried.items():
        least = 1 if mount in excused else number / 4
        require(done[mount, kind] >= least, f"mount {mount}: only {done[mount, kind]} of {number} {kind}s succeeded")


def _of(calls: Iterable[Call], kind: str) -> list[Call]:
    return [call for call in calls if call.kind == kind]


def _acknowledged(calls: Iterable[Call], kind: str) -> list[Call]:
    return [call for call in _of(calls, kind) if call.error is None]


def _writer(name: str, writers: Mapping[str, Call], read: Call) -> Call:
    require(name in writers and writers[name].began < read.ended, f"{read} has {name}, which nobody had written")
    require(not writers[name].refused, f"{read} has the bytes of {writers[name]}, whose write was refused")
    return writers[name]


# --- logs -------------------------------------------------------------------------------------------------------------


def _judge_log(calls: Sequence[Call]) -> None:
    appends = {call.name: call for call in _of(calls, "append")}
    empties = _of(calls, "empty")

    def may_be_emptied(since: float, until: float) -> bool:
        return any(empty.began < until and since < empty.done for empty in empties)

    # As on any disk, who reads while the file is emptied may get old and new bytes.  One in doubt is not at work.
    last = calls[-1]
    reads = [
        read
        for read in _acknowledged(calls, "read")
        if read is last or not any(one.began < read.ended and read.began < one.ended < math.inf for one in empties)
    ]
    for read in reads:
        require(read.rest in ("", "a part"), f"{read} has {read.rest}")
        is_busy = any(one.began < read.ended and read.began < one.ended for one in appends.values())
        require(not read.rest or (is_busy and read is not last), f"{read} ends within a record")
        for name, times in Counter(read.records).items():
            require(times == 1, f"{read} has {name} {times} times")
        there = [_writer(name, appends, read) for name in read.records]
        for first, second in combinations(there, 2):
            if second.done < first.began:
                raise Violation(f"{read} has {first} before the earlier {second}")
        oldest = min((one.done for one in there), default=math.inf)
        for empty in empties:
            require(not oldest < empty.began < empty.done < read.began, f"{read} has records from before {empty}")
        for one in appends.values():
            if one.done < read.began and one.name not in read.records:
                require(one.began < oldest and may_be_emptied(one.began, read.ended), f"{read} lacks {one}")
    for first, second in pairwise(reads):
        if not may_be_emptied(first.began, max(first.ended, second.ended)):
            shared = (
                len(first.records) if first.ended < second.began else min(map(len, (first.records, second.records)))
            )
            require(first.records[:shared] == second.records[:shared], f"{second} does not go on from {first}")


# --- renames ----------------------------------------------------------------------------------------------------------


def _judge_saves(calls: Sequence[Call]) -> None:
    origin = Call(ORIGIN, 0, "save", "", -math.inf, -math.inf, None)
    saves = {call.name: call for call in (origin, *_of(calls, "save"))}
    loads = _acknowledged(calls, "load")
    done = {name: save.done for name, save in saves.items()}
    for load in loads:
        require(len(load.records) == 1 and not load.rest, f"{load} has {load.records} and {load.rest or 'no more'}")
        name = _writer(load.records[0], saves, load).name
        done[name] = min(done[name], load.ended)  # what was seen is in doubt no more
    for load in loads:
        seen = saves[load.records[0]]
        for save in saves.values():
            if done[seen.name] < save.began and done[save.name] < load.began:
                raise Violation(f"{load} has {seen}, which {save} had replaced")


def _judge_claims(calls: Sequence[Call]) -> None:
    """Programs rename each job to one and the same name.  Only one of them may be told that it has done so."""
    claims = _of(calls, "claim")
    tally = calls[-1]
    winners = dict[str, Call]()
    for claim in _acknowledged(claims, "claim"):
        for job in claim.records:
            require(winners.setdefault(job, claim) is claim, f"{job} was won by {winners[job]} and by {claim}")
        for job in claim.tried:
            require(job in tally.records and job not in tally.tried, f"{job} has not moved, in spite of {claim}")
            rivals = [one for one in claims if job in one.tried and one.began < claim.ended]
            require(any(job in one.records or one.error for one in rivals), f"{claim} has lost {job} to nobody")


def _judge_swaps(calls: Sequence[Call]) -> None:
    """Each probe must have seen a swap that no other had replaced before the probe began."""
    swaps = [Call(ORIGIN, 0, "swap", "", -math.inf, -math.inf, None, found=FILE), *_of(calls, "swap")]
    for probe in _acknowledged(calls, "probe"):
        require(not probe.rest, f"{probe} has {probe.rest}")
        newest = max(swap.began for swap in swaps if swap.done < probe.began)
        present = [swap for swap in swaps if swap.began < probe.ended and swap.done >= newest]
        seen = [swap for swap in present if swap.found == probe.found and probe.records in ([], [swap.name])]
        require(seen, f"{probe} has found a {probe.found} with {probe.records}, which had not the name then")


# --- lock files and tables --------------------------------------------------------------------------------------------


def _judge_lock_file(calls: Sequence[Call]) -> None:
    """Check that exactly one exclusive creation wins, and that the file keeps the winner's record."""
    winners = [call for call in _of(calls, "create") if call.found == WON]
    require(len(winners) == 1, f"O_EXCL has {len(winners)} winners: {', '.join(map(str, winners))}")
    (winner,) = winners
    for call in _acknowledged(calls, "create"):
        require(winner.began < call.ended, f"{call} has lost before {winner} began")
    for read in _acknowledged(calls, "read"):
        if winner.done < read.began:
            require(read.records == [winner.name] and not read.rest, f"{read} lacks the record of {winner}")


def _judge_table(calls: Sequence[Call]) -> None:
    """Check every byte that was read, by checking each offset at which a write or a run begins or ends."""
    writes = [call for call in calls if call.value is not None]
    edges = {0, *(write.start for write in writes), *(write.end for write in writes)}
    for read in (*_of(calls, "rescan"), *_of(calls, "scan")):
        require(read.error is None, f"no fault explains {read}")
        for at in sorted(edges | {end for _, end in read.runs}):
            if at < read.end:
                _judge_byte(read, at, [one for one in writes if one.start <= at < one.end and one.began < read.ended])


def _judge_byte(read: Call, at: int, writes: Sequence[Call]) -> None:
    """Check one byte against the writes that cover it.  Tables have no holes, so without any it must be absent."""
    value = next((value for value, end in read.runs if at < end), None)
    source = next((write for write in writes if write.value == value), None)
    require(source or value is None, f"{read} has {value} at {at}, which nobody had written")
    require(not (source and source.refused), f"{read} has the bytes of {source} at {at}, whose write was refused")
    for write in writes:
        grace_s = VISIBLE_S if read.kind == "rescan" and read.mount != write.mount else 0
        if write.done + grace_s < read.began:
            require(source, f"{read} ends before {at}, and lacks the bytes of {write}")
            require(write.began < source.done, f"{read} has the bytes of {source} at {at}, which {write} had replaced")


# --- counters ---------------------------------------------------------------------------------------------------------


def _judge_counter(calls: Sequence[Call]) -> None:
    """Each state names its maker, who has noted what it found.  That leads from the last state back to the first."""
    counts = _of(calls, "count")
    makers = {left: call for call in counts for left in (call.leaves if call.error else call.leaves[-1:])}
    chain = []
    reader = calls[-1]
    while reader.found != FIRST_STATE:
        require(reader.found in makers, f"{reader} has found {reader.found!r}, which nobody has left")
        chain.append(reader := makers[reader.found])
    places = {call.name: place for place, call in enumerate(reversed(chain), 1)}
    for call in _acknowledged(counts, "count"):
        rivals = [str(other) for other in chain if other.found == call.found]
        require(call.name in places, f"{call} is lost; {call.found!r} was also found by {rivals}")
    for look in _acknowledged(calls, "look"):
        maker = makers.get(look.found)
        require(maker or look.found == FIRST_STATE, f"{look} has found {look.found!r}, which nobody has left")
        if maker is None or maker.name in places:
            for later in chain[: len(chain) - (places[maker.name] if maker else 0)]:
                require(look.began < later.done, f"{look} has found {look.found!r}, from before {later}")
        else:
            require(maker.mount == look.mount, f"{look} has seen {maker}, which was undone")
