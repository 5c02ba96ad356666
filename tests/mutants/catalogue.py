"""All mutants, by the room of the code that they break; the modules register theirs when they are imported."""

from importlib import import_module
from pathlib import Path

from tests.mutants.mutant import MUTANTS

__all__ = ["MUTANTS"]

for _path in sorted(Path(__file__).parent.glob("*/[a-z]*.py")):
    import_module(f"{__package__}.{_path.parent.name}.{_path.stem}")
