import os
import subprocess
from types import SimpleNamespace

import pytest

from qunfs.bench.measure import usage


def test_a_restart_or_silence_gives_no_negative_work():
    (early,), *later = (usage.servers([0], [status]) for status in ({"frames": 9}, {"frames": 2}, None, {"frames": 15}))
    assert [late.since(early) for (late,) in later] == [{}, {}, {"frames": 5}]


@pytest.mark.full
def test_descendants_are_found_once():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        found = usage.with_descendants([os.getpid(), child.pid, 0])
    assert (found.count(os.getpid()), found.count(child.pid), found.count(0)) == (1, 1, 0)


def test_the_earlier_life_of_a_killed_server_hides_no_other_program(monkeypatch):
    def sample(at, busy_s, children, children_s):
        times = SimpleNamespace(user=busy_s, nice=0, system=0, irq=0, softirq=0, steal=0)
        monkeypatch.setattr("psutil.cpu_times", lambda: times)
        monkeypatch.setattr(usage, "children_of", lambda _: children)
        monkeypatch.setattr(usage, "cpu_s", lambda pid: 100.0 * (pid == -5))
        machine = usage.Machine([])
        machine.at, machine.children_s = at, children_s
        return machine

    earlier = sample(0, 0, [-5], 0)
    assert sample(1, 1, [], 100).lost_since(earlier) == (1 / os.cpu_count(), 0)
