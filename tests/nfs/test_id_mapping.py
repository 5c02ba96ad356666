"""The ids as which a mount acts, for clients with different rights."""

from itertools import product

import pytest

from qunfs.cluster import Client
from qunfs.nfs.id_mapping import NOBODY, IdMapping
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.replica.admission import credentials_refusal

ROOT = Credentials(0, 0)


def mapping(**rights):
    client = Client(1, "desk", b"", **rights)
    return IdMapping(lambda: client.allowed_ids)


@pytest.mark.parametrize(
    ("rights", "who", "expected"),
    [
        ({}, (0, 0, (0, 5)), (0, 0, (0, 5))),
        ({"volume": 7}, (0, 0, ()), (0, 0, ())),
        ({"squash": "root"}, (0, 0, ()), (NOBODY, NOBODY, ())),
        ({"squash": "root"}, (5, 0, (0, 6)), (5, NOBODY, (6,))),
        ({"uids": (1001, 1001)}, (0, 0, ()), (NOBODY, 0, ())),
        ({"uids": (1001, 1001)}, (5, 5, ()), (5, 5, ())),
        ({"gids": (0, 9)}, (5, 10, (9, 10)), (5, 10, (9,))),
    ],
)
def test_only_a_forbidden_0_becomes_anonymous(rights, who, expected):
    assert mapping(**rights).mapped(Credentials(*who)) == expected


def test_a_daemon_prefers_its_own_ids_and_then_the_anonymous_ones():
    assert mapping(squash="root").own(Credentials(5, 6)) == Credentials(5, 6)
    assert mapping(uids=(1000, NOBODY)).own(Credentials(5, 6)) == Credentials(NOBODY, 6)
    assert mapping(uids=(1001, 1002), gids=(7, 8)).own(ROOT) == Credentials(1001, 7)


def test_an_owner_keeps_its_uid_and_gets_an_allowed_group():
    assert mapping(squash="root").owner(5, 0) == Credentials(5, NOBODY)
    assert mapping(squash="root").owner(0, 5) == Credentials(0, 5)


def test_the_allowed_ids_are_those_that_replicas_admit():
    ranges = [(0, 0), (0, 2), (1, 2), (2, 2)]
    for squash, uids, gids in product(("none", "root", "all"), ranges, ranges):
        client = Client(1, "desk", b"", "rw", squash, uids, gids)
        users, groups = client.allowed_ids
        for uid, gid in product(range(4), repeat=2):
            refusal = credentials_refusal(
                client.granted, Operation((1,), ("",), "attr.getattr", 1, b"", Credentials(uid, gid))
            )
            assert (refusal is None) == (uid in users and gid in groups)
