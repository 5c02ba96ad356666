"""Correct clients beside attackers: what is planned and told, and malevolent clients as processes of their own."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from qunfs import cluster
from qunfs.bench.adversary import adaptive_liars, malevolent, malevolent_client
from qunfs.bench.harness.closed_loop import Schedule, run_loops
from qunfs.bench.harness.latencies import unpacked
from qunfs.bench.harness.runs import Timing
from qunfs.bench.system import System
from qunfs.bench.workloads.attack import attacking
from qunfs.bench.workloads.attack.attacked_client import FILES, FirstOperationRecorder
from qunfs.bench.workloads.attack.attacking import ATTACKS, NONE, USUAL, Attack, plan, shares
from qunfs.bench.workloads.postmark.postmark_trace import ActionKind, endless

pytestmark = pytest.mark.long


TIMEOUT_S = 100.0


# ---- what is planned and told


@pytest.mark.quick
def test_every_attack_has_a_name_and_a_line() -> None:
    assert {
        name for name in ATTACKS if ATTACKS[name].by_servers
    } == adaptive_liars.KINDS.keys() | malevolent.KINDS.keys()
    for attack in ATTACKS.values():
        assert attack.description.endswith("."), attack.name
    assert "silent" not in USUAL
    assert "reader-barriers" in USUAL


@pytest.mark.quick
def test_nobody_attacks_first_and_servers_lie_last() -> None:
    chosen = [ATTACKS["newer-barriers"], ATTACKS["barriers"]]
    assert plan(3, chosen, (1, 5)) == [(None, 0), (chosen[1], 1), (chosen[1], 5), (chosen[0], 3)]


def figures(ops_per_s: float, p99: float, longest: float) -> dict[str, Any]:
    return {"ops_per_s": ops_per_s, "latency_us": {"p99": p99, "max": longest}}


def test_shares_are_those_of_the_run_without_attackers() -> None:
    told = shares(figures(50, 300, 4000), figures(200, 100, 1000))
    assert told == {"goodput_share": 0.25, "p99_share": 3, "longest_wait_share": 4}
    assert shares(figures(0, 1, 1), figures(200, 1, 1))["goodput_share"] == 0
    assert shares(figures(0, 1, 1), figures(0, 0, 0)) == dict.fromkeys(told)


def test_what_is_not_done_in_the_end_is_given_up_and_its_wait_counts() -> None:
    now = time.monotonic()
    schedule = Schedule(now, now + 0.01, now + 0.2)
    recorder = FirstOperationRecorder(schedule, dict, lambda _: None)
    began = []

    async def wait() -> None:
        began.append(time.monotonic())
        await trio.sleep_forever()

    ended = trio.run(run_loops, [wait], schedule, recorder, 0.0)
    assert not ended
    assert time.monotonic() - now < TIMEOUT_S
    recorder.start()
    report = recorder.report()
    assert len(unpacked(report.latencies)) == 0
    (waited,) = unpacked(report.overdue)
    assert waited >= (now + 0.19 - began[0]) * 1e9


def test_the_first_operation_counts_too() -> None:
    now = time.monotonic()
    recorder = FirstOperationRecorder(Schedule(now, now, now + 10), dict, lambda _: None)
    recorder.note(int(now * 1e9), int((now + 1) * 1e9))
    assert len(recorder.latencies) == 1


def test_transactions_come_after_the_files() -> None:
    groups = endless(FILES)
    assert [action.kind for action in next(groups)] == [ActionKind.CREATE] * FILES
    assert all(1 <= len(next(groups)) <= 2 for _ in range(100))


# ---- processes


def attacker(system: System, *words: str) -> subprocess.Popen[str]:
    command = [
        sys.executable,
        "-m",
        "qunfs.bench.adversary.malevolent_client",
        str(system.cluster.directory),
        "--client",
        "client-2",
    ]
    return subprocess.Popen([*command, *words], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[System]:
    place = tmp_path_factory.mktemp("attacked")
    with attacking.attackable_cluster(1, 1, 1, "async", place, lambda _: None) as (made, _):
        yield made


def test_a_malevolent_client_stops_when_told_to(system: System) -> None:
    with attacker(system, "--kind", "tiny-frames", "--seconds", "60") as child:
        assert child.stdout is not None
        assert json.loads(child.stdout.readline()) == {"ready": True}
        time.sleep(0.2)
        child.send_signal(signal.SIGTERM)
        told, errors = child.communicate(timeout=TIMEOUT_S)
    assert (child.returncode, errors) == (0, "")
    assert json.loads(told)["sent"] > 0


def test_a_malevolent_client_stops_by_itself(system: System) -> None:
    with attacker(system, "--kind", "barriers", "--seconds", "0.5") as child:
        told, errors = child.communicate(timeout=TIMEOUT_S)
    assert (child.returncode, errors) == (0, "")
    done = json.loads(told.splitlines()[-1])
    assert done["rounds"] > 1


def test_only_attacks_get_long_runs(system: System, monkeypatch: pytest.MonkeyPatch) -> None:
    lengths = []
    monkeypatch.setattr(attacking.AttackBenchmark, "_under_attack", lambda *_: nullcontext((Mock(), ())))
    monkeypatch.setattr(attacking.AttackBenchmark, "_record", Mock())
    monkeypatch.setattr(attacking.AttackBenchmark, "_run", lambda *given: lengths.append(given[3].seconds))
    benchmark = attacking.AttackBenchmark(system, Mock(), 1, Timing(60), Mock())
    benchmark.measure(None, 0)
    benchmark.measure(ATTACKS["hoarded-leases"], 1)
    assert lengths == [4] * 16 + [60] * 4


def test_readers_are_what_they_are_called(system: System) -> None:
    correct, writer, reader = system.cluster.clients
    assert (correct.rights, writer.rights, reader.rights, reader.squash) == ("rw", "rw", "ro", "root")


def test_no_other_cluster_is_attacked(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    made = cluster.create(tmp_path / "c", b=0, clients=1)  # nothing of it runs
    words = [str(made.directory), "--client", "client-1", "--kind", "barriers"]
    assert malevolent_client.main(words) == 1
    assert "not made to be attacked" in capsys.readouterr().err
    for beyond in (["--rate", "1e6"], ["--seconds", "1e6"]):
        with pytest.raises(SystemExit):
            malevolent_client.main([*words, *beyond])


def test_names_of_attacks_do_not_collide() -> None:
    assert NONE not in ATTACKS
    assert len({(attack.kind, attack.by_servers, attack.by_readers) for attack in ATTACKS.values()}) == len(ATTACKS)
    assert isinstance(ATTACKS["barriers"], Attack)
