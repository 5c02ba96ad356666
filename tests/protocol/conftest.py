"""Golden transcripts, so that a change of behaviour can be reviewed as a text diff."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.delegation_harness import stage

__all__ = ["stage"]


GOLDEN = Path(__file__).parent / "golden"


@pytest.fixture
def golden(request: pytest.FixtureRequest) -> Callable[[str, str], None]:
    """A function that compares a text with a named golden file.  With ``--rewrite-golden`` it writes the file first."""

    def check(name: str, text: str) -> None:
        path = GOLDEN / name
        if request.config.getoption("--rewrite-golden"):
            path.write_text(text, encoding="utf-8")
        assert path.read_text(encoding="utf-8") == text, "changed on purpose?  pytest --rewrite-golden, then git diff"

    return check
