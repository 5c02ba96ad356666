"""Today's command lines and Python against the records of the releases."""

import tomllib
from pathlib import Path

import pytest

from tests.compat.promise import commands, exceptions, keys, names, signatures
from tests.compat.promise.records import RELEASES, read

pytestmark = pytest.mark.quick

TREE = Path(__file__).parents[3]
each_release = pytest.mark.parametrize("release", RELEASES)


def test_every_release_is_recorded() -> None:
    assert {"d604641e", "d1668c99"} <= set(RELEASES)


@pytest.mark.pure
@each_release
def test_every_command_line_means_the_same(release: str) -> None:
    recorded = read(release, "commands")
    scripts = tomllib.loads((TREE / "pyproject.toml").read_text())["project"]["scripts"]
    today = commands.described(scripts, commands.modules_in(recorded))
    assert sorted(commands.breaks(recorded, today)) == exceptions.of(release, exceptions.COMMANDS)


@pytest.mark.full
@each_release
def test_every_key_is_still_written(release: str) -> None:
    assert sorted(keys.breaks(read(release, "keys"), TREE)) == exceptions.of(release, exceptions.KEYS)


@pytest.mark.pure
@each_release
def test_every_call_of_what_is_shown_or_exported_binds_the_same(release: str) -> None:
    broken = signatures.breaks(read(release, "python"), names.described())
    assert sorted(broken) == exceptions.of(release, exceptions.PYTHON)
