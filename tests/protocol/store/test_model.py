"""Random walks: the versioned store against plain copies of every version's state, with crashes in between."""

import pytest
from hypothesis import settings
from hypothesis.stateful import (
    run_state_machine_as_test,
)

from qunfs.protocol.store import version_pruning
from tests.protocol.store.machine import StoreMachine

pytestmark = pytest.mark.full


@pytest.mark.pure
@pytest.mark.parametrize(
    ("kind", "walks"), [("memory", 50), ("sync", 5), ("async", 10), ("small", 15), ("weighed", 30)]
)
def test_the_store_agrees_with_plain_copies(kind, walks, medium_of, monkeypatch):
    weighs = kind == "weighed"
    monkeypatch.setattr(version_pruning, "LARGE_BYTES", 1 << 30)  # The model has one limit for all objects.
    monkeypatch.setattr(version_pruning, "BYTES_PER_KEPT", 8_000 if weighs else 1 << 30)
    machine = type(
        "Machine",
        (StoreMachine,),
        {"kind": "memory" if weighs else kind, "weighs": weighs, "medium_of": staticmethod(medium_of)},
    )
    run_state_machine_as_test(
        machine, settings=settings(max_examples=walks, stateful_step_count=40, deadline=None, print_blob=True)
    )
