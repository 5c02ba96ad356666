"""What our processes do about their garbage."""

import subprocess
import sys

ENDING = """
import contextlib
import sys
from qunfs import garbage_collection

class Cache:
    def __init__(self):
        self.itself = self

    def __del__(self):
        print("taken apart")

if sys.argv[1] == "serving":
    garbage_collection.collect_rarely()
elif sys.argv[1] == "--version":
    from qunfs.cli.main import main

    with contextlib.suppress(SystemExit):
        main()
cache = Cache()
"""


def said_by(how: str) -> str:
    return subprocess.run([sys.executable, "-c", ENDING, how], capture_output=True, text=True, check=True).stdout


def test_a_process_that_served_ends_without_taking_its_caches_apart() -> None:
    assert (said_by("serving"), said_by("otherwise")) == ("", "taken apart\n")


def test_a_command_ends_without_taking_its_modules_apart() -> None:
    told = said_by("--version")
    assert told.startswith("qunfs ")
    assert "taken apart" not in told
