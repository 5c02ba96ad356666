"""top leaves the terminal as it found it, also when it is stopped or ended from outside."""

import os
import pty
import select
import signal
import subprocess
import termios
from pathlib import Path

import pytest

from qunfs import cluster
from tests.support.programs import QUNFS, eventually

TAKEN = b"\033[?1049h"
GIVEN_BACK = b"\033[?1049l"


@pytest.mark.quick
def test_after_ctrl_z_and_after_sigterm(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    shown = bytearray()
    command = [*QUNFS, "top", cluster.create(tmp_path / "c", b=0).directory]

    def switches() -> tuple[int, int]:
        while select.select([ours], [], [], 0)[0]:
            shown.extend(os.read(ours, 65536))
        return shown.count(TAKEN), shown.count(GIVEN_BACK)

    environment = os.environ | {"TERM": "xterm"}
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, env=environment, process_group=0) as top:
        try:
            eventually(switches, (1, 0).__eq__)
            top.send_signal(signal.SIGTSTP)
            os.waitpid(top.pid, os.WUNTRACED)
            assert termios.tcgetattr(theirs) == before
            top.send_signal(signal.SIGCONT)
            eventually(switches, (2, 1).__eq__)
            assert termios.tcgetattr(theirs) != before
            top.terminate()
            eventually(switches, (2, 2).__eq__)
            assert (top.wait(), termios.tcgetattr(theirs)) == (-signal.SIGTERM, before)
        finally:
            top.kill()
    os.close(ours)
    os.close(theirs)
