"""Today's command lines and Python against the records of the releases."""

import tomllib
from pathlib import Path

import pytest

from tests.compat.promise import commands, exceptions, inner, keys, names, signatures
from tests.compat.promise.records import RELEASES, read

pytestmark = pytest.mark.quick

TREE = Path(__file__).parents[3]
each_release = pytest.mark.parametrize("release", RELEASES)


def test_every_release_is_recorded() -> None:
    assert {"4934f9b", "51d6617", "7074c879", "9489ef97", "734cec41", "d9d83a0e", "6f848d41"} <= set(RELEASES)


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
    recorded = read(release, "python")
    today = names.described_again(recorded)
    assert sorted(signatures.breaks(recorded, today)) == exceptions.of(release, exceptions.PYTHON)


@each_release
def test_every_inner_name_is_in_its_old_place(release: str) -> None:
    allowed = exceptions.inner(release, exceptions.REMOVED)
    assert [name for name in names.missing(read(release, "names")) if name not in allowed] == []


@pytest.mark.pure
@each_release
def test_every_inner_member_and_parameter_is_kept(release: str) -> None:
    allowed = exceptions.inner(release, exceptions.CHANGED)
    assert {name: how for name, how in inner.broken(read(release, "calls")).items() if name not in allowed} == {}


@pytest.mark.full
@pytest.mark.pure
def test_every_inner_exception_is_needed() -> None:
    for part, record, find in (
        (exceptions.REMOVED, "names", names.missing),
        (exceptions.CHANGED, "calls", inner.broken),
    ):
        listed = {name for release in RELEASES for name in exceptions.inner(release, part)}
        assert listed == {name for release in RELEASES for name in find(read(release, record))}
