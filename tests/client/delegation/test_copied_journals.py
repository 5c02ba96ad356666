"""The rules of qunfs/client/delegation/write_back_queue.py."""

from random import Random

import msgpack
import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import NoSpace
from qunfs.upgrade.journal import convert
from tests.support.delegation_calls import DIR, FILE, NEW, SERVERS, chmod, create, file, link, mkdir, remove, stat
from tests.support.delegation_harness import Actor, DelegationHarness
from tests.support.memory_journal import MemoryJournal

MONTHS_S = 70 * 86400
ELSEWHERE = DIR + 1
"""A directory with another preferred quorum than DIR's, so that its chains have another session object."""


@pytest.fixture
def holder(stage: DelegationHarness) -> Actor:
    made = stage.holder(Mode.ASYNC)
    assert made.do(mkdir(ROOT, b"elsewhere", ELSEWHERE)).ok
    return made


def queue(holder: Actor, *calls: Call) -> list[bytes]:
    """Queue updates, and return a copy of the journal."""
    assert all(holder.knows(call) for call in calls)
    return list(holder.journal.records)


def mount(stage: DelegationHarness, records: list[bytes]) -> Actor:
    journal = MemoryJournal()
    journal.records = list(records)
    return Actor(stage, 1, Mode.ASYNC, journal)


def sent(actor: Actor) -> Actor:
    """Wait until the queue is empty, and require that nothing was reported as lost."""
    assert (actor.flush().error, actor.client.sender.refused) == (None, 0), actor.log
    return actor


def unmount(actor: Actor) -> None:
    actor.client.resign(actor.now())
    sent(actor).harness.until(lambda: not actor.client.lifecycle.owed)
    actor.is_stopped = True


def with_lease(actor: Actor) -> Actor:
    actor.get_busy(1)
    actor.harness.until(lambda: actor.lease)
    return actor


def links(stage: DelegationHarness, obj: int = FILE) -> int:
    reply = stage.other.do(stat(obj))
    return reply.attributes(obj).nlink if reply.ok else 0


def naming(*names: bytes) -> list[Call]:
    return [link(FILE, DIR, name) for name in names]


def undo(holder: Actor) -> None:
    """Send the queue, and then remove the name "a" in a chain of its own."""
    queue(sent(holder), remove(DIR, b"a", FILE))
    sent(holder)


@pytest.mark.parametrize("is_in_flight", [False, True])
@pytest.mark.parametrize("end", ["runs on", "unmounted", "killed", "mounted again"])
def test_a_copy_undoes_nothing(stage: DelegationHarness, holder: Actor, end: str, is_in_flight: bool) -> None:
    queue(holder, *naming(b"a"), create(ELSEWHERE, b"new"))
    if is_in_flight:
        stage.until(lambda: holder.client.chain_due() is None)
    copy = queue(holder)
    undo(holder)
    if end == "unmounted":
        unmount(holder)
    elif end == "mounted again":
        with_lease(holder.restart())
    holder.is_stopped = end != "runs on"
    for _ in range(2):
        assert len(sent(mount(stage, copy)).log) == 1
        assert (links(stage), links(stage, NEW)) == (1, 1)


def test_a_copy_that_the_replicas_have_forgotten_undoes_nothing(stage: DelegationHarness, holder: Actor) -> None:
    copy = queue(holder, *naming(b"a"))
    undo(holder)
    holder.is_stopped = True
    stage.now += MONTHS_S
    later = with_lease(holder.restart())
    assert later.do(mkdir(ROOT, b"later", DIR + SERVERS)).ok
    queue(later, chmod(DIR + SERVERS, 0o700))
    unmount(later)
    sent(mount(stage, copy))
    assert links(stage) == 1


def test_a_journal_that_nobody_has_sent_is_sent_after_months(stage: DelegationHarness, holder: Actor) -> None:
    copy = queue(holder, *naming(b"a"), create(ELSEWHERE, b"new"))
    holder.is_stopped = True
    stage.now += MONTHS_S
    assert not sent(mount(stage, copy)).log
    assert (links(stage), links(stage, NEW)) == (2, 1)


def test_replicas_from_before_the_lease_get_the_journal(holder: Actor) -> None:
    restored = DelegationHarness()
    assert restored.other.do(mkdir(ROOT, b"dir", DIR)).ok
    sent(mount(restored, queue(holder, create(DIR, b"new"))))
    assert links(restored, NEW) == 1


def test_a_copy_counts_the_longer_chain_of_the_original(stage: DelegationHarness, holder: Actor) -> None:
    copy = queue(holder, *naming(b"a"))
    queue(holder, remove(DIR, b"a", FILE))
    sent(holder).is_stopped = True
    sent(mount(stage, copy))
    assert links(stage) == 1


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_original_sends_what_a_copy_has_lacked(stage: DelegationHarness, holder: Actor, is_killed: bool) -> None:
    copy = queue(holder, *naming(b"a", b"b"))
    queue(holder, *naming(b"c", b"d"))
    holder.is_stopped = True
    sent(mount(stage, copy))
    assert links(stage) == 3
    holder.is_stopped = is_killed
    sent(holder.restart() if is_killed else holder)
    assert links(stage) == 5


def test_a_stalled_original_follows_several_chains_of_a_copy(stage: DelegationHarness, holder: Actor) -> None:
    first = queue(holder, *naming(b"a"))
    second = queue(holder, *naming(b"b", b"c"))
    queue(holder, *naming(b"d"))
    holder.is_stopped = True
    for copy in (first, second):
        sent(mount(stage, copy))
    holder.is_stopped = False
    sent(holder)
    assert links(stage) == 5


def test_a_chain_that_full_disks_have_cancelled_hides_no_later_one(stage: DelegationHarness, holder: Actor) -> None:
    before = queue(holder, *naming(b"a"))
    stage.set_space(SpaceLevel.LOW)
    assert isinstance(holder.flush().error, NoSpace)
    after = queue(holder)
    stage.set_space(SpaceLevel.ENOUGH)
    successor = sent(holder.restart())
    assert links(stage) == 2
    assert successor.do(remove(DIR, b"a", FILE)).ok
    for copy in (before, after):
        sent(mount(stage, copy))
        assert links(stage) == 1


def test_a_resize_does_not_separate_a_copy_from_the_original(holder: Actor) -> None:
    copy = queue(holder, *naming(b"a"))
    before, after = [Backlog(MemoryJournal(), copy).chain(n) for n in (SERVERS, 11)]
    assert before is not None
    assert before == after


def test_an_empty_queue_takes_the_new_number_of_servers(holder: Actor) -> None:
    backlog = Backlog(MemoryJournal(), queue(holder, *naming(b"a")))
    (entry,) = backlog.entries
    backlog.finish(1)
    assert backlog.add(entry, 11)
    chain = backlog.chain(11)
    assert chain is not None
    assert chain.home % 11 == DIR % 11


def test_copies_of_an_earlier_releases_journal_are_sent_once(stage: DelegationHarness, holder: Actor) -> None:
    records = queue(holder, *naming(b"a"))
    copy = [record for record in records if msgpack.unpackb(record)[0] == 0][-1:]
    copies = []
    for _ in range(2):
        convert(backlog := Backlog(None, copy), SERVERS)
        copies.append(backlog.records())
    holder.is_stopped = True
    first = sent(mount(stage, copies[0]))
    assert links(stage) == 2
    assert stage.other.do(remove(DIR, b"a", FILE)).ok
    first.is_stopped = True
    sent(mount(stage, copies[1]))
    assert links(stage) == 1


class Model:
    """A user who works on one mount at a time, and copies, loses and restores its journal."""

    def __init__(self, seed: int) -> None:
        self._chance = Random(seed)
        self._stage = DelegationHarness()
        self._files: dict[int, int] = {}
        """Map from each file that was ever created to its directory."""
        self._states: list[dict[int, int]] = [{}]
        """The modes of the existing files after each update since the replicas were last compared."""
        self._copies: list[tuple[list[bytes], int]] = []
        """Each with the number of folds before it."""
        self._begin(Actor(self._stage, 1, Mode.ASYNC))

    def _begin(self, actor: Actor) -> None:
        self._holder = with_lease(actor)
        self._directories = [DIR + SERVERS * len(self._stage.actors) + place for place in range(2)]
        for directory in self._directories:
            assert actor.do(mkdir(ROOT, b"%x" % directory, directory)).ok

    def _folds(self) -> int:
        return sum(actor.counters["updates folded"] for actor in self._stage.actors)

    def _update(self) -> None:
        state = dict(self._states[-1])
        own = [obj for obj in state if self._files[obj] in self._directories]
        if not own or self._chance.random() < 0.3:
            obj = file(2000 + len(self._files))
            directory = self._chance.choice(self._directories)
            self._files[obj] = directory
            state[obj] = 0o777
            call = create(directory, b"%x" % obj, obj)
        elif self._chance.random() < 0.5:
            obj = self._chance.choice(own)
            state[obj] -= 1
            call = chmod(obj, state[obj])
        else:
            obj = self._chance.choice(own)
            del state[obj]
            call = remove(self._files[obj], b"%x" % obj, obj)
        assert self._holder.do(call).ok
        self._states.append(state)

    def _compare(self, may_lack_the_last: bool = False) -> None:
        replies = {obj: self._stage.other.do(stat(obj)) for obj in self._files}
        found = {obj: reply.attributes(obj).mode for obj, reply in replies.items() if reply.ok}
        assert found in (self._states if may_lack_the_last else self._states[-1:])
        self._states = [found]

    def _pause(self) -> None:
        """Let a part of a round trip pass, or a few, or enough for the queue to leave."""
        self._stage.wait(self._chance.choice([0.0005, 0.003, 0.033]) * self._chance.random())

    def _copy(self) -> None:
        self._copies.append((queue(self._holder), self._folds()))

    def _some_copy(self) -> tuple[list[bytes], int]:
        return self._chance.choice(self._copies[-self._chance.choice([1, 3, 100]) :])

    def _mount_a_copy_beside(self) -> None:
        records, folds = self._some_copy()
        if folds != self._folds():  # A copy that overtakes the original sends an update without the later folds.
            sent(self._holder)
        self._holder.is_stopped = self._chance.random() < 0.5
        beside = mount(self._stage, records)
        self._pause()
        self._holder.is_stopped = False
        sent(beside).is_stopped = True
        sent(self._holder)
        self._compare()

    def _start_anew(self) -> None:
        how = self._chance.choice(["kill", "unmount", "restore"])
        if how == "unmount":
            unmount(self._holder)
        self._holder.is_stopped = True
        self._stage.wait(0.01)
        self._stage.now += self._chance.choice([0, MONTHS_S])
        actor = mount(self._stage, self._some_copy()[0] if how == "restore" else self._holder.journal.records)
        while self._chance.random() < 0.5:
            self._pause()
            self._copies.append((list(actor.journal.records), self._folds()))
            actor = actor.restart()
        sent(actor)
        self._compare(may_lack_the_last=how == "restore")
        self._begin(actor)

    def run(self, steps: int) -> None:
        self._copy()
        actions = [self._update, self._pause, self._copy, self._mount_a_copy_beside, self._start_anew]
        for action in self._chance.choices(actions, [20, 8, 8, 2, 1], k=steps):
            action()
        sent(self._holder)
        self._compare()


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 8)]])
def test_copies_kills_and_restores_repeat_and_undo_nothing(seed: int) -> None:
    Model(seed).run(150)


@pytest.mark.long
def test_many_seeds_of_copies_kills_and_restores() -> None:
    for seed in range(8, 200):
        Model(seed).run(150)
