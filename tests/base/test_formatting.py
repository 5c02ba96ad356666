"""Suggested commands work as they are printed, and no name sends control characters to a terminal or a log."""

import logging
import os
import subprocess
from pathlib import Path

import pytest

from qunfs.base.formatting import plain, quoted
from qunfs.cli.main import plain_errors
from qunfs.cli.output import print_line, print_message
from qunfs.host.log_file import PlainFormatter
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.quick

NAME = "a\x1b[2J\nFORGED"
ESCAPED = r"a\x1b[2J\nFORGED"


def test_a_shell_reads_back_the_words_of_a_printed_command():
    words = ["my files", "it's", "$HOME", "", "~", "a\\n", NAME, "\t1'\\", "é\u00a0", os.fsdecode(b"\xff")]
    printed = plain(quoted("printf", r"%s\0", *words, Path("-p")))
    read = subprocess.check_output(["bash", "-c", printed])
    assert os.fsdecode(read).split("\0")[:-1] == [*words, "./-p"]


def test_messages_and_results_are_escaped(capsys):
    print_message(NAME, "second")
    print_line(NAME)
    assert capsys.readouterr() == (f"{ESCAPED}\n", f"{ESCAPED}\nsecond\n")


def test_errors_are_escaped(capsys):
    with pytest.raises(SystemExit), plain_errors("qunfs", 1):
        raise LocalError(NAME)
    assert capsys.readouterr().err == f"qunfs: {ESCAPED}\n"


def test_a_name_cannot_begin_a_line_of_a_log():
    error = OSError(NAME)
    record = logging.LogRecord("qunfs", logging.ERROR, "", 0, "%s", (NAME,), (OSError, error, None))
    first, *traceback = PlainFormatter().format(record).split("\n")
    assert first == ESCAPED
    assert traceback
    assert all(line.startswith(" ") and line.isprintable() for line in traceback)
