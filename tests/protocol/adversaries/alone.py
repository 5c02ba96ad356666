"""Search for what keeps a correct client that is alone busy.

Usage: ``python -m tests.protocol.adversaries.alone -b 1 --seeds 100``
"""

import argparse
import json
import os
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import NamedTuple

from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from tests.protocol.adversaries.alone_lies import Liars, abandoned_records, chain
from tests.protocol.adversaries.alone_world import LoneClientHarness, NotDone, bound

Genes = Mapping[tuple[int, int], int]
OBJECTS = range(600, 606)


class Case(NamedTuple):
    """A world and what is done in it, all from a seed."""

    quorums: QuorumSystem
    seed: int
    silent: int = 0
    chained: bool = False

    def build(self, genes: Genes) -> LoneClientHarness:
        """The world after malevolent clients have left."""
        chance = Random(self.seed)
        servers = chance.sample(range(self.quorums.n), self.quorums.n)
        b = self.quorums.b
        world = LoneClientHarness(self.quorums, servers[:b], servers[b : b + self.silent], self.seed)
        if self.chained:
            order = chance.sample(range(self.quorums.n), self.quorums.n)
            cut = chance.choice((self.quorums.r, self.quorums.n // 2, self.quorums.n - self.quorums.r))
            chain(world, range(590, 620), chance.choice((2, 2, 2, 3, 5)), (order[:cut], order[cut:]))
        abandoned_records(world, OBJECTS, chance.choice((0, 3, 10) if self.chained else (3, 10, 30)), chance)
        world.liar_says = Liars(world, self.seed, genes)
        return world

    def steps(self) -> list[tuple[str, tuple[int, ...], bool]]:
        """Operations: what, on which objects, and whether by a new client."""
        chance = Random(f"{self.seed} steps")
        what = [("update", "fetch")[chance.random() < 0.4] for _ in range(6)]
        renewing = chance.random() < 0.5
        return [(w, tuple(chance.sample(list(OBJECTS), chance.choice((1, 1, 2)))), renewing) for w in what]


class Result(NamedTuple):
    """The worst operation of a run: its part of the bound, round trips and seconds."""

    part: float
    trips: int
    seconds: float
    what: str
    phases: tuple[int, int, int]
    """The client, and the first and the last phase of it."""


def _one(world: LoneClientHarness, what: str, objects: tuple[int, ...], renewed: bool) -> Result:
    client = world.newcomer() if renewed or world.client is None else world.client
    first = client.rpc.counters["round_trips"]
    allowed = bound(world.quorums, objects)
    try:
        trips, seconds = world.run(what, objects, 5 * allowed)
    except NotDone as error:
        return Result(9.0, 5 * allowed, 0.0, str(error), (world.clients, first, first + 5 * allowed))
    return Result(trips / allowed, trips, seconds, f"{what} {objects}", (world.clients, first, first + trips))


def play(case: Case, genes: Genes) -> Result:
    """Let a case happen; the worst operation."""
    world = case.build(genes)
    return max(_one(world, *step) for step in case.steps())


def apart(do: Callable[[], Result]) -> Result:
    """Do something in a copy of this process, so that the world here stays as it is."""
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        code = 1
        try:
            os.write(writing, json.dumps(do()).encode())
            code = 0
        finally:
            os._exit(code)
    os.close(writing)
    with os.fdopen(reading, "rb") as told:
        data = told.read()
    os.waitpid(child, 0)
    part, trips, seconds, what, phases = json.loads(data)
    return Result(part, trips, seconds, what, tuple(phases))


def climb(case: Case, tries: int) -> tuple[Result, Genes]:
    """For each operation change what liars do in some phases, and keep whatever takes the client longer."""
    chance = Random(f"{case.seed} climb")
    genes: dict[tuple[int, int], int] = {}
    world = case.build(genes)
    worst = Result(0.0, 0, 0.0, "", (0, 0, 0))
    for step in case.steps():
        best = apart(lambda step=step: _one(world, *step))
        for _ in range(tries):
            client, first, last = best.phases
            before = dict(genes)
            for _ in range(chance.choice((1, 1, 2, 3))):
                genes[client, chance.randint(first + 1, last + 1)] = chance.getrandbits(48)
            found = apart(lambda step=step: _one(world, *step))
            if found >= best:
                best = found
            else:
                genes.clear()
                genes.update(before)
            if best.part > 4:
                break
        worst = max(worst, best)
        if best.part > 4:
            break
        _one(world, *step)
    return worst, genes


def system(b: int, t: int | None, levels: Sequence[str]) -> QuorumSystem:
    """The quorums asked for."""
    if levels:
        return recursive_threshold([tuple(map(int, level.split(","))) for level in levels])  # type: ignore[misc]
    return threshold(b, t)


def main() -> None:
    """Report the worst of many seeds."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-b", type=int, default=1)
    parser.add_argument("-t", type=int)
    parser.add_argument("--levels", nargs="*", default=[])
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--tries", type=int, default=0, help="changes to what liars do in each operation")
    parser.add_argument("--chained", action="store_true", help="malevolent clients leave a long chain of updates")
    parser.add_argument("--seconds", type=float, default=300)
    asked = parser.parse_args()
    quorums = system(asked.b, asked.t, asked.levels)
    started = time.monotonic()
    worst = []
    beyond = Counter[str]()
    runs = 0
    for seed in range(asked.first, asked.first + asked.seeds):
        case = Case(quorums, seed, quorums.t - quorums.b if asked.t else 0, asked.chained)
        found, genes = climb(case, asked.tries)
        runs += 6 * (1 + asked.tries)
        worst.append((found, seed))
        if found.part > 1:
            beyond["beyond the bound"] += 1
            print("BEYOND", seed, found, genes, flush=True)
        if time.monotonic() - started > asked.seconds:
            break
    for found, seed in sorted(worst, reverse=True)[:5]:
        print(seed, found)
    print(quorums, len(worst), "seeds", runs, "runs", dict(beyond), f"{time.monotonic() - started:.0f} s")


if __name__ == "__main__":
    main()
