"""The demo runs with or without a mount, and speeds from uncompiled code are labelled."""

import math
import os
import re
import signal
import subprocess
import threading
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from qunfs import native
from qunfs.bench import system
from qunfs.bench.cells.monitor import observed
from qunfs.bench.demo import command as demo
from qunfs.bench.demo import view as demo_view
from qunfs.bench.demo.replay import PostmarkReplay
from qunfs.bench.jobs import postmark_program
from qunfs.bench.jobs.direct_postmark import PostmarkReplayer
from qunfs.bench.jobs.postmark_trace import Action
from qunfs.bench.measure import origin
from qunfs.host import fuse_checks
from qunfs.protocol.model.errors import LocalError
from tests.support.killing import kill_replica
from tests.support.programs import QUNFS, TIMEOUT_S, needs, needs_fuse, said

pytestmark = pytest.mark.full


SMALL = ("demo", "-b", "0", "--files", "10", "--transactions", "20")
RIGHT = "PostMark's counts are right"


@pytest.fixture
def no_device(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(fuse_checks, "DEVICE", str(tmp_path / "fuse"))
    monkeypatch.setattr(demo, "find_program", lambda: "postmark")


def test_without_the_device_it_says_so_first_and_has_the_same_faults(
    no_device: None, capsys: pytest.CaptureFixture[str]
) -> None:
    demo.demo(files=10, transactions=20)
    out, err = capsys.readouterr()
    assert out.startswith(f"{fuse_checks.DEVICE}: not there")
    for expected in ("client library", "server 1 killed", "server 1 back", RIGHT):
        assert expected in out
    assert ("ran uncompiled" in err) != native.active()


@needs_fuse
@needs("postmark")
def test_it_mounts_where_it_can() -> None:
    out = said(*SMALL)
    assert "mounted on" in out
    assert RIGHT in out


@pytest.mark.long
@pytest.mark.parametrize("mounted", [pytest.param(True, marks=[needs_fuse, needs("postmark")]), False])
def test_the_client_catches_the_liar_and_the_table_comes_last(mounted, monkeypatch, capsys) -> None:
    monkeypatch.setattr(demo, "_check_machine", lambda: mounted)
    demo.demo(files=100, transactions=1000)
    out = capsys.readouterr().out
    table = out.rpartition("\n\n")[2]
    assert ("mounted on" in out) == mounted
    assert re.search(r"[1-9]\d* answers? from server 1 ", table)
    assert int(re.search(r"false replies +([\d,]+)", table)[1].replace(",", "")) > 100
    assert RIGHT in table.splitlines()[-1]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("round_s", "transactions_max", "rounds"), [(0.125, 9999, 8), (0.5, 9999, 2), (4.0, 9999, 1), (0.125, 40, 2)]
)
def test_a_stage_ends_in_time_even_if_the_liar_goes_unnoticed(monkeypatch, tmp_path, round_s, transactions_max, rounds):
    counts = postmark_program.Counts(1, 1, 1, 1)
    steps = []

    def run_round(_):
        steps.append("round")
        return postmark_program.Result(10, 20, counts, 0.0, round_s, 0.0, ())

    faults = SimpleNamespace(faulty=[1])
    for name in ("kill", "start_liars", "falsify_answers"):
        setattr(faults, name, lambda name=name: steps.append(name))
    monkeypatch.setattr(demo, "time", SimpleNamespace(monotonic=lambda: steps.count("round") * round_s))
    monkeypatch.setattr(demo, "FaultInjector", lambda *_: faults)
    monkeypatch.setattr(demo, "observed", lambda _: nullcontext(SimpleNamespace(ask=list)))
    monkeypatch.setattr(demo, "summary", lambda _, rates, *__: rates)
    made = SimpleNamespace(mountpoint=tmp_path, cluster=SimpleNamespace(b=1))
    run = demo.DemoRun(made, Mock(PostmarkReplay, suspects=[]), Mock(), run_round, counts)
    assert run.run(transactions_max) == [20 / round_s] * 3
    stage = ["round"] * rounds
    notice = ["round"] * math.ceil(demo.NOTICE_SECONDS_MAX / round_s)
    assert steps == ["round", *stage, "kill", *stage, "start_liars", *notice, *stage, "falsify_answers", *notice]


@pytest.mark.quick
def test_the_table_fits_a_terminal_and_accuses_only_by_evidence() -> None:
    proofs = [{"server": server, "count": 2} for server in (3, 4)]
    table = demo_view.summary(2, [2000, 1500, 1000], proofs)
    assert max(map(len, table.splitlines())) < 80
    assert re.findall(r"\d[\d,]*%?", table) == ["2,000", "2", "1,500", "75%", "2", "1,000", "50%", "4", "3,", "4"]
    assert "from server" not in demo_view.summary(1, [5, 5, 5], [])


@needs_fuse
@needs("postmark", "setpriv")
def test_it_goes_on_when_the_kernel_refuses_the_mount() -> None:
    restriction = ["--bounding-set=-sys_admin", "--inh-caps=-sys_admin"] if os.geteuid() == 0 else ["--no-new-privs"]
    out = subprocess.check_output(["setpriv", *restriction, *QUNFS, *SMALL], text=True, timeout=TIMEOUT_S)
    assert "cannot be mounted" in out
    assert RIGHT in out


def test_other_failures_of_the_mount_are_not_hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(_: system.System) -> None:
        raise LocalError("the mount crashed")

    monkeypatch.setattr(demo, "_check_machine", lambda: True)
    monkeypatch.setattr(demo, "mount", crash)
    with pytest.raises(LocalError, match="crashed"):
        demo.demo(malevolent=0, files=10, transactions=20)


def test_the_replay_notices_lost_writes(no_device: None, monkeypatch: pytest.MonkeyPatch) -> None:
    async def lose(self: PostmarkReplayer, action: Action) -> None:
        pass

    monkeypatch.setattr(PostmarkReplayer, "_wrote", lose)
    with pytest.raises(LocalError, match="has 0 bytes instead of"):
        demo.demo(malevolent=0, files=10, transactions=20)


def test_the_replay_can_be_interrupted_while_no_server_answers() -> None:
    def interrupt(_: postmark_program.Progress) -> None:
        if not sent:
            sent.append(signal.pthread_kill(threading.main_thread().ident, signal.SIGINT))

    sent = []
    with system.temporary_replicas(0, "async") as made:
        kill_replica(made.cluster, 0)
        with pytest.raises(KeyboardInterrupt), system.interruptible(), observed(made) as client:
            PostmarkReplay(client, 10, 20).run(interrupt)


@pytest.mark.parametrize("compiled", [False, True])
def test_uncompiled_code_is_pointed_out(
    compiled: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(native, "active", lambda: compiled)
    origin.warn_if_uncompiled()
    out, err = capsys.readouterr()
    assert out == ""
    assert ("ran uncompiled" in err) != compiled


def test_the_advice_to_compile_fits_the_installation(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv(native.PURE, raising=False)
    assert origin.how_to_compile().startswith("run ./scripts/setup")
    monkeypatch.setattr(native, "ROOT", tmp_path)
    monkeypatch.setattr(native, "BUILDS", tmp_path)
    assert "--force-reinstall" in origin.how_to_compile()
    monkeypatch.setenv(native.PURE, "1")
    assert origin.how_to_compile() == "unset QUNFS_PURE"
