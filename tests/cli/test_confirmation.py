"""The question before a command destroys something."""

import contextlib
import os
import pty
import sys

import pytest

from qunfs.cli.confirmation import NotConfirmed, confirm
from qunfs.cluster import create, load
from tests.support.commands import here


@contextlib.contextmanager
def typing(monkeypatch, answer, on=("stdin", "stderr")):
    """Connect the streams ``on`` to a terminal at which ``answer`` has been typed."""
    ours, theirs = pty.openpty()
    with open(ours, "wb", buffering=0) as keyboard, open(theirs, "w") as terminal, monkeypatch.context() as patch:
        keyboard.write(answer)
        for name in on:
            patch.setattr(sys, name, terminal)
        yield keyboard


@pytest.mark.parametrize("answer", [b"y\n", b" YES \n"])
def test_a_terminal_shows_the_loss_and_the_safe_way_and_takes_a_yes(monkeypatch, answer):
    with typing(monkeypatch, answer) as keyboard:
        confirm("LOSS", "SAFE", yes=False)
        shown = b""
        while b"[y/N]" not in shown:
            shown += os.read(keyboard.fileno(), 4096)
    assert b"LOSS" in shown
    assert b"SAFE" in shown


@pytest.mark.parametrize("answer", [b"n\n", b"\n", b"yesterday\n", b"\xff\n", b"\x04"])
def test_any_other_answer_declines(monkeypatch, answer):
    with typing(monkeypatch, answer), pytest.raises(NotConfirmed):
        confirm("LOSS", "SAFE", yes=False)


@pytest.mark.parametrize("on", [(), ("stdin",), ("stderr",)])
def test_only_the_option_agrees_where_nobody_can_see_and_answer_the_question(monkeypatch, on):
    with typing(monkeypatch, b"y\n", on):
        with pytest.raises(NotConfirmed, match=r"LOSS.*SAFE.*--yes"):
            confirm("LOSS", "SAFE", yes=False)
        confirm("LOSS", "SAFE", yes=True)


@pytest.mark.parametrize(
    "line",
    [
        "client remove {} client-2",
        "client set {} client-2 --squash root",
        "client set {} client-2 --rights ro",
        "client set {} client-2 --gids 0-9",
        "locks {} /db --break",
        "resize {} -t 1 --skip-check",
    ],
)
def test_a_command_asks_before_it_changes_anything(tmp_path, line):
    made = create(tmp_path / "c", b=0, clients=2)
    with pytest.raises(NotConfirmed):
        here(*line.format(made.directory).split())
    assert load(made.directory) == made
