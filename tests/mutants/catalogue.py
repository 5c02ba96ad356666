"""The catalogue of all mutants.  Imports the modules in each subdirectory (one per code area), which register them."""

from importlib import import_module
from pathlib import Path

from tests.mutants.mutant import MUTANTS

__all__ = ["MUTANTS"]

for _path in sorted(Path(__file__).parent.glob("*/[a-z]*.py")):
    import_module(f"{__package__}.{_path.parent.name}.{_path.stem}")
