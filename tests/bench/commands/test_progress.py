import queue

import pytest

from qunfs.bench.commands.progress import BenchmarkProgress, HeartbeatProgress
from tests.support.programs import TIMEOUT_S

pytestmark = pytest.mark.quick


def test_a_long_step_is_repeated(monkeypatch):
    shown = queue.Queue()
    monkeypatch.setattr(BenchmarkProgress, "step", lambda _, text: shown.put(text))
    with HeartbeatProgress(0.001) as view:
        view.step("waiting")
        assert [shown.get(timeout=TIMEOUT_S).partition(":")[0] for _ in range(3)] == ["waiting"] * 3
