"""Places in a directory that somebody goes to and fro between (seekdir(3)), as Samba does."""

import random

import pytest

from tests.support.libc import Directory

NAMES = 400
JUMPS = 50


@pytest.mark.full
def test_a_jump_reads_what_is_there_and_little_more(mount, namespace):
    for number in range(NAMES):
        (mount.path / f"{number}").touch()
    directory = Directory(str(mount.path))
    places = {}
    while True:
        at = directory.tell()
        entry = directory.read()
        if entry is None:
            break
        places[at] = entry[0]
    assert len(places) == NAMES + 2
    before = namespace.calls()["attr.getattr"]
    chance = random.Random(1)
    for at in chance.sample(sorted(places), JUMPS):
        directory.seek(at)
        assert directory.read()[0] == places[at]
    directory.close()
    assert namespace.calls()["attr.getattr"] - before < JUMPS * NAMES / 8
