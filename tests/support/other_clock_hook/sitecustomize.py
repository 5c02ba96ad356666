"""Shift the clock of each Python program that has this folder in PYTHONPATH.  See ``other_clock.py``."""

import runpy
from pathlib import Path

runpy.run_path(str(Path(__file__).parents[1] / "other_clock.py"))["shift"]()
