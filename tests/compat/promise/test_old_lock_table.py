"""A release's lock table, against a model that keeps each byte by itself."""

import random
from ipaddress import ip_address
from itertools import combinations, groupby

import pytest

from qunfs.nfsd.locks.table import Full, Host, Lock, LockTable, Owner, Quota, Waiter

BYTES = 12
ROOM = 10_000
HOSTS = [Host(ip_address(f"192.0.2.{number}"), b"host") for number in (1, 2)]
OWNERS = [Owner(host, svid, b"") for host in HOSTS for svid in (1, 2)]
ANN, _, BOB, _ = OWNERS


class Model:
    def __init__(self) -> None:
        self.bytes = {(obj, owner): [None] * BYTES for obj in (1, 2) for owner in OWNERS}
        self.queue: list[Lock] = []

    def allows(self, lock: Lock) -> bool:
        rows = [self.bytes[lock.obj, owner][lock.start : lock.end] for owner in OWNERS if owner != lock.owner]
        return all(kind is None or not (kind or lock.exclusive) for row in rows for kind in row)

    def set(self, lock: Lock, kind: bool | None) -> None:
        self.bytes[lock.obj, lock.owner][lock.start : lock.end] = [kind] * (lock.end - lock.start)

    def free(self, host: Host) -> None:
        self.bytes |= {key: [None] * BYTES for key in self.bytes if key[1].host == host}
        self.queue = [lock for lock in self.queue if lock.owner.host != host]

    def locks(self) -> list[Lock]:
        found = []
        for key, row in self.bytes.items():
            for kind, run in groupby(range(BYTES), row.__getitem__):
                places = list(run)
                found += [] if kind is None else [Lock(*key, places[0], places[-1] + 1, kind)]
        return sorted(found)


def drawn(chance: random.Random) -> Lock:
    span = sorted(chance.sample(range(BYTES + 1), 2))
    return Lock(chance.choice((1, 2)), chance.choice(OWNERS), *span, chance.random() < 0.5)


def new_table(of_address: int = ROOM, in_all: int = ROOM) -> tuple[LockTable, list[Waiter]]:
    offers: list[Waiter] = []
    return LockTable(offers.append, Quota("locks", of_address, in_all), Quota("waiters", of_address, in_all)), offers


@pytest.mark.full
@pytest.mark.parametrize("seed", range(5))
def test_it_agrees_with_the_model(seed):
    chance, model, (table, offers) = random.Random(seed), Model(), new_table()
    for _ in range(600):
        lock, action = drawn(chance), chance.random()
        if action < 0.02:
            table.free(lambda host, _, gone=lock.owner.host: host == gone)
            model.free(lock.owner.host)
        elif action < 0.5:
            table.unlock(lock)
            model.set(lock, None)
        elif model.allows(lock):
            assert table.lock(lock)
            model.set(lock, lock.exclusive)
        else:
            assert not table.lock(lock)
            table.wait(lock, b"")
            model.queue += [] if lock in model.queue else [lock]
        while offers:
            offer = offers.pop(chance.randrange(len(offers)))
            assert model.allows(offer.lock)
            model.queue.remove(offer.lock)
            if chance.random() < 0.3:
                table.withdraw(offer)
            else:
                table.accept(offer)
                model.set(offer.lock, offer.lock.exclusive)
        assert sorted(table.held()) == model.locks()
        assert sorted(waiter.lock for waiter in table.waiting()) == sorted(model.queue)
        assert not any(map(model.allows, model.queue)), "somebody waits for nothing"


@pytest.mark.parametrize("seed", range(5))
def test_late_answers_to_offers_break_neither_exclusion_nor_the_count(seed):
    chance, offers, quota = random.Random(seed), [], Quota("things", ROOM, ROOM)
    table = LockTable(offers.append, quota, quota)
    for _ in range(600):
        lock, action = drawn(chance), chance.random()
        if action < 0.15 and offers:
            chance.choice((table.accept, table.withdraw))(offers.pop(chance.randrange(len(offers))))
        elif action < 0.7:
            table.unlock(lock)
        elif not table.lock(lock):
            table.wait(lock, b"")
        claimed = table.held() + [waiter.lock for waiter in table.waiting() if waiter.is_offered]
        assert not any(one.obj == other.obj and one.excludes(other) for one, other in combinations(claimed, 2))
        assert all(waiter.is_offered or table.obstacle(waiter.lock) for waiter in table.waiting())
    table.free(lambda *_: True)
    quota.require(ANN.host.address, ROOM)
    with pytest.raises(Full):
        quota.require(ANN.host.address, ROOM + 1)


@pytest.mark.parametrize("asks_again", [True, False])
def test_an_owners_next_call_counts_and_not_its_late_answer(asks_again):
    (table, offers), hers, his = new_table(), Lock(1, ANN, 0, 9, True), Lock(1, BOB, 0, 9, True)
    table.lock(hers)
    table.wait(his, b"")
    table.unlock(hers)
    call, answer = (table.lock, table.withdraw) if asks_again else (table.unlock, table.accept)
    call(his)
    answer(*offers)
    assert table.held() == ([his] if asks_again else [])


def test_what_exceeds_a_bound_changes_nothing():
    table, _ = new_table(of_address=2, in_all=3)
    held = [Lock(1, ANN, 0, 9, True), Lock(2, ANN, 0, 9, True), Lock(3, BOB, 0, 9, True)]
    assert all(map(table.lock, held))
    with pytest.raises(Full, match="an address may have 2 locks"):
        table.unlock(Lock(1, ANN, 3, 4, True))
    with pytest.raises(Full, match="together may have 3 locks"):
        table.lock(Lock(4, BOB, 0, 9, True))
    assert table.held() == held
    assert table.lock(Lock(1, ANN, 9, 12, True)), "it only grows"


@pytest.mark.parametrize("ends", [1, 1000], ids=["they wait on", "all are woken"])
def test_an_unlock_does_not_compare_each_waiter_with_each_lock(monkeypatch, ends):
    (table, offers), many, compared = new_table(), 100, []
    for svid in range(many):
        table.lock(Lock(1, BOB._replace(svid=svid), 2000 + svid, 2001 + svid, True))
    table.lock(Lock(1, ANN, 0, 1000, True))
    for svid in range(many):
        table.wait(Lock(1, BOB._replace(svid=svid), 0, 1000, False), b"")
    monkeypatch.setattr(Lock, "overlaps", lambda *both, real=Lock.overlaps: compared.append(both) or real(*both))
    table.unlock(Lock(1, ANN, 0, ends, True))
    assert len(offers) == (0 if ends == 1 else many)
    assert len(compared) < 10 * many
