"""The rules of docs/internals/file-layer.md, "Answering from copies"."""

import pytest

from qunfs.delegation.holder import Mode
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Call
from tests.delegation.calls import (
    DIR,
    FILE,
    STRANGER,
    by,
    chmod,
    create,
    stat,
)
from tests.delegation.stage import Stage


def test_an_expired_lease_answers_nothing(stage: Stage) -> None:
    holder = stage.holder(Mode.ASYNC)
    holder.is_stopped = True
    stage.wait(2)
    assert not holder.knows(stat(FILE))
    assert not holder.knows(chmod(FILE, 0o600))


def test_old_copies_are_compared(stage: Stage) -> None:
    holder = stage.holder()
    stage.other.client._context.passes.add(holder.lease)
    stage.other.do(chmod(FILE, 0o600))
    for _ in range(2):
        assert holder.knows(stat(FILE))
        stage.wait(30)
    assert [holder.mode_of(obj) for obj in (FILE, FILE, DIR)] == [0o600, 0o600, 0o777]
    assert holder.knows(stat(DIR))


def test_a_holder_is_not_behind_other_readers(stage: Stage) -> None:
    holder = stage.holder()
    holder.reply_s = 0.1
    holder.begin(chmod(FILE, 0o600))
    assert stage.other.mode_of(FILE) == holder.mode_of(FILE) == 0o600


@pytest.mark.parametrize("call", [stat(FILE), create(DIR, b"new")], ids=["query", "update"])
def test_copies_do_not_widen_a_clients_rights(stage: Stage, call: Call) -> None:
    holder = stage.holder(Mode.ASYNC)
    with pytest.raises(OperationRefused):
        holder.do(by(STRANGER, call))
