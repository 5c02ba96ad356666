"""The table of inodes keeps all of an object together, and lets go of it together."""

from qunfs.client.vfs.inodes import Dentry, Inodes
from qunfs.nfs.types import fattr3, ftype3

FILE = fattr3(ftype3.NF3REG, 0o644, 1, 0, 0, 0, 0, (0, 0), 1, 77, 1, 2, 3)


class Table(Inodes):
    def __init__(self, capacity=100):
        self.time = 100.0
        super().__init__(1.0, lambda: self.time, capacity)

    def add(self, obj, name=None):
        self.cache(FILE._replace(fileid=obj), self.time)
        if name:
            self.named[1, name] = dentry = Dentry(1, name, obj)
            self.use(obj).names = (dentry,)


def test_a_name_leaves_with_its_inode_but_not_while_a_call_may_come_by_it():
    table = Table(capacity=1)
    table.add(7, b"a")
    table.add(8, b"b")
    assert set(table.named) == {(1, b"a"), (1, b"b")}
    table.time += 4
    table.add(9)
    assert (table.get(7), table.get(8), table.named) == (None, None, {})


def test_an_old_inode_does_not_take_the_name_of_its_successor_along():
    table = Table(capacity=2)
    table.add(7, b"a")
    table.time += 4
    table.add(8, b"a")
    table.add(9)
    assert (table.get(7), table.named[1, b"a"].object) == (None, 8)


def test_of_a_removed_object_only_outdated_names_stay():
    table = Table()
    table.add(7, b"a")
    table.add(8)
    for obj in (7, 8):
        table.use(obj).target = b"target"
        table.drop(obj)
    assert (table.get(8), table.newest(7), table.get(7).target) == (None, None, b"")
    assert table.get(7).names == (table.named[1, b"a"],)


def test_a_lock_finds_all_fresh_attributes_behind_old_ones_that_were_just_used():
    table = Table()
    table.add(7)
    table.time += 60
    table.add(8)
    table.use(7)
    table.add(9)
    assert sorted(table.forget_fresh()) == [8, 9]
    assert [table.newest(obj) is None for obj in (7, 8, 9)] == [False, True, True]
