import queue

import pytest

from qunfs.bench.commands.progress import BenchmarkProgress
from qunfs.cli.output import ProgressLine
from tests.support.programs import TIMEOUT_S

pytestmark = pytest.mark.quick


def test_a_long_step_is_repeated(monkeypatch):
    shown = queue.Queue()
    monkeypatch.setattr(ProgressLine, "show", lambda _, text: shown.put(text))
    with BenchmarkProgress(0.001) as view:
        view.step("waiting")
        assert [shown.get(timeout=TIMEOUT_S).partition(":")[0] for _ in range(3)] == ["waiting"] * 3
