"""The rules of qunfs/client/delegation/caching_client.py."""

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.object_copies import Copies
from qunfs.objects.state import ATTRIBUTES_ROW
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import MARK_KEY
from tests.support.delegation_calls import (
    DIR,
    FILE,
    STRANGER,
    USER,
    by,
    chmod,
    create,
    stat,
)
from tests.support.delegation_harness import DelegationHarness


def test_an_expired_lease_answers_nothing(stage: DelegationHarness) -> None:
    holder = stage.holder(Mode.ASYNC)
    holder.is_stopped = True
    stage.wait(2)
    assert not holder.knows(stat(FILE))
    assert not holder.knows(chmod(FILE, 0o600))


def test_old_copies_are_compared(stage: DelegationHarness) -> None:
    holder = stage.holder()
    stage.other.client._context.exemptions.add(holder.lease)
    stage.other.do(chmod(FILE, 0o600))
    for _ in range(2):
        assert holder.knows(stat(FILE))
        stage.wait(30)
    assert [holder.mode_of(obj) for obj in (FILE, FILE, DIR)] == [0o600, 0o600, 0o777]
    assert holder.knows(stat(DIR))


def test_a_holder_is_not_behind_other_readers(stage: DelegationHarness) -> None:
    holder = stage.holder()
    holder.reply_s = 0.1
    holder.begin(chmod(FILE, 0o600))
    assert stage.other.mode_of(FILE) == holder.mode_of(FILE) == 0o600


@pytest.mark.parametrize("call", [stat(FILE), create(DIR, b"new")], ids=["query", "update"])
def test_copies_do_not_widen_a_clients_rights(stage: DelegationHarness, call: Call) -> None:
    holder = stage.holder(Mode.ASYNC)
    with pytest.raises(OperationRefused):
        holder.do(by(STRANGER, call))


def lacks(holder, name, who=USER):
    holder.go_on()
    return holder.client.lacks(DIR, name, who, holder.now())


def test_a_copy_knows_which_names_are_missing(stage: DelegationHarness) -> None:
    holder = stage.holder()
    assert lacks(holder, b"new")
    holder.reply_s = 0.1
    holder.begin(create(DIR, b"new"))
    assert not lacks(holder, b"new")  # other clients see it already
    stage.wait(1)
    assert (lacks(holder, b"new"), lacks(holder, b"other")) == (False, True)


def test_missing_names_are_told_only_to_those_who_may_search(stage: DelegationHarness) -> None:
    holder = stage.holder()
    assert not lacks(holder, b"new", STRANGER)
    holder.do(chmod(DIR, 0o666))
    assert holder.knows(stat(DIR))
    assert not lacks(holder, b"new")


def test_no_name_is_known_to_be_missing_once_the_lease_has_expired(stage: DelegationHarness) -> None:
    holder = stage.holder()
    holder.is_stopped = True
    stage.wait(2)
    assert not holder.client.lacks(DIR, b"new", USER, holder.now())


def test_scans_of_a_copy_follow_its_changes() -> None:
    copies = Copies()
    copies.change(DIR, {MARK_KEY: b"lease", ATTRIBUTES_ROW: b"", b"d": b"1", b"f": b"2"}, 0)
    for changes, expected in [
        ({}, [(b"d", b"1"), (b"f", b"2")]),
        ({b"d": None, b"e": b"3"}, [(b"e", b"3"), (b"f", b"2")]),
        ({b"c": b"", b"f": b"4", b"g": None}, [(b"c", b""), (b"e", b"3"), (b"f", b"4")]),
    ]:
        copies.change(DIR, changes, 0)
        assert list(copies.views((DIR,))[DIR].scan(b"b")) == expected
