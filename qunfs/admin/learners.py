"""Servers that have lost their data and learn it anew from the others: who they are, and what the cluster stands.

Such a server counts as faulty.  When more lose theirs than the cluster tolerates, nobody can learn anything: so nobody
is to begin anew, or to be stopped, while others are not done.
"""

import shlex
import time
from collections.abc import Mapping, Sequence
from itertools import combinations
from typing import TYPE_CHECKING, Any, Final

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import ThresholdQuorums, mask_of, servers_of

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

Answers = Sequence[Mapping[str, Any] | None]
"""What each replica says about itself, None for those that say nothing."""

STARTING: Final = "is starting, and waits until enough others have answered it"
BEGIN_SECONDS_MAX: Final = 5.0
"""So long replicas that have just started may take to hear from each other."""


def is_learning(answer: Mapping[str, Any] | None) -> bool:
    """Whether a replica takes over from the others what it has lost."""
    return answer is not None and answer.get("stage") == "learning"


def is_starting(answer: Mapping[str, Any] | None) -> bool:
    """Whether a replica serves nobody until enough others have answered it; mostly its data is whole."""
    return answer is not None and "stage" in answer and not is_learning(answer)


def is_whole(answer: Mapping[str, Any] | None) -> bool:
    """Whether a replica answers and knows all that it should; one that has just started does not know that yet."""
    return answer is not None and "stage" not in answer


def learning(answers: Answers) -> list[int]:
    """Those that learn, or may be about to."""
    return [s for s, answer in enumerate(answers) if answer and answer.get("stage") in ("announcing", "learning")]


def faults_left(loaded: "Cluster", usable: int) -> int:
    """How many more servers may fail, whichever they are, until operations wait; ``usable`` is a bitmap."""
    quorums = loaded.quorums
    if isinstance(quorums, ThresholdQuorums):
        return min(quorums.t, max(0, usable.bit_count() - quorums.q))
    for more in range(1, quorums.t + 1):
        if not all(quorums.contains_quorum(usable & ~mask_of(some)) for some in combinations(servers_of(usable), more)):
            return more - 1
    return quorums.t


def progress(server: int, answer: Mapping[str, Any]) -> str:
    """How far such a replica is."""
    from qunfs.objects.ids import part_of_files

    if is_starting(answer):
        return f"server {server} {STARTING}"
    learnt, part, size = (figure(answer, key) for key in ("objects_learnt", "learnt_part", "synced_bytes"))
    if part >= 1:
        left = int(figure(answer, "objects_unsettled"))
        far = f"{learnt:,.0f} objects, {left:,} left that clients have left half done"
    elif learnt and (behind := part_of_files(part * 2**64)):
        far = f"{_of(learnt, learnt / behind)} objects"
    else:
        far = "it has just begun"
    return f"server {server} is rebuilding: {far}" + (f", {size / 1e6:,.1f} MB" if size else "")


def _of(done: float, total: float) -> str:
    """The total is an estimate, from how far it is in the order of ids."""
    digits = 0 if total < 10_000 else -3
    return f"{round(done, digits):,.0f} of about {round(total, digits):,.0f}"


def figure(answer: Mapping[str, Any], key: str) -> float:
    """A number in a replica's answer; 0 for nonsense, since it may lie."""
    value = answer.get(key)
    return value if isinstance(value, int | float) and 0 <= value < 2**64 else 0


def has_data(loaded: "Cluster", server: int) -> bool:
    """Whether a server of this machine has stored anything."""
    return (loaded.data_directory(server) / "data.mdb").exists()


def _has_lived(loaded: "Cluster", answers: Answers, server: int) -> bool:
    """Whether more replicas know of an earlier start of a server than can lie."""
    tellers = []
    for teller, answer in enumerate(answers):
        lives = None if answer is None else answer.get("lives")
        life = lives[server] if isinstance(lives, list | tuple) and len(lives) > server else None
        if teller != server and isinstance(life, list | tuple) and any(life):
            tellers.append(teller)
    return loaded.quorums.exceeds_malevolent(mask_of(tellers))


def that_lost_data(loaded: "Cluster", empty: Sequence[int]) -> list[int]:
    """Those of some servers without data that have had some.

    Raises LocalError when the cluster would not stand it that they begin anew now.
    """
    answers = _settled_answers(loaded)
    lost = [server for server in empty if _has_lived(loaded, answers, server)]
    if lost:
        require_spare(loaded, lost, [server for server in learning(answers) if server not in lost])
    return lost


def require_redundancy(loaded: "Cluster", server: int) -> None:
    """Raises LocalError when a server that begins anew would have nobody to learn from, however well the others are."""
    if not loaded.quorums.contains_quorum(mask_of([one for one in range(loaded.n) if one != server])):
        raise LocalError(
            f"server {server} cannot be rebuilt: the cluster has no server to spare (t = 0), so all files would be "
            "lost; move its data, or make a new cluster and load a dump into it"
        )


def require_spare(loaded: "Cluster", fresh: Sequence[int], others: Sequence[int]) -> None:
    """Raises LocalError when some cannot begin anew as long as others are not whole."""
    everybody = (1 << loaded.n) - 1
    if loaded.quorums.contains_quorum(everybody & ~mask_of([*fresh, *others])):
        return
    stands = f"and the cluster tolerates {loaded.t} without data at a time"
    if others:
        what = "is down, starting or rebuilding" if len(others) == 1 else "are down, starting or rebuilding"
        raise LocalError(
            f"{servers(fresh)} cannot start empty now: {servers(others)} {what}, {stands}; "
            f"see: qunfs status {shlex.quote(str(loaded.directory))}"
        )
    raise LocalError(
        f"{servers(fresh)} {'has' if len(fresh) == 1 else 'have'} no data any more, {stands}: bring the data back, if "
        "only a disk is not mounted; else load a dump into a new cluster"
    )


def _settled_answers(loaded: "Cluster") -> Answers:
    """What the replicas say when those that have just started have heard from each other, or could have."""
    from qunfs.admin.asking import ask

    until = time.monotonic() + BEGIN_SECONDS_MAX
    while True:
        answers = ask(loaded, None)
        if time.monotonic() > until or not any(answer and answer.get("stage") == "asking" for answer in answers):
            return answers
        time.sleep(0.2)


def servers(some: Sequence[int]) -> str:
    """``server 3``, ``servers 3, 4``."""
    return f"server{'s' if len(some) > 1 else ''} {', '.join(map(str, some))}"
