"""Damage the pages of a database file in the ways that a disk does.  This shares no code with the server's reader."""

import struct
from pathlib import Path
from random import Random

FLAGS, LOWER, UPPER, NODES = 10, 12, 14, 16
"""Offsets in a page."""
MAP_SIZE, FREE_TREE, MAIN_TREE, LAST_PAGE, TRANSACTION = 32, 40, 88, 136, 144
"""Offsets in a header."""
TREE_FLAGS, DEPTH, LEAVES, OVERFLOWS, ENTRIES, ROOT = 4, 6, 16, 24, 32, 40
"""Offsets in a header's description of a tree."""


class File:
    """The used part of a database file.  Pages and nodes are named by their offsets."""

    def __init__(self, directory: Path, seed: int = 0) -> None:
        self.path = directory / "data.mdb"
        self.chance = Random(seed)
        with self.path.open("rb") as file:
            self.data = bytearray(file.read(1 << 17))
            self.size = self.number("I", FREE_TREE)
            self.older, self.newer = sorted((0, self.size), key=lambda at: self.number("Q", at + TRANSACTION))
            file.seek(0)
            self.data = bytearray(file.read((self.number("Q", self.newer + LAST_PAGE) + 1) * self.size))
        pages = self._tree(self.number("Q", self.newer + MAIN_TREE + ROOT) * self.size)
        self.leaves = [page for page in pages if self.number("H", page + FLAGS) == 2]
        self.branches = [page for page in pages if page not in self.leaves]
        self.free_list = self.number("Q", self.newer + FREE_TREE + ROOT) * self.size
        large = [node for leaf in self.leaves for node in self.nodes(leaf) if self.number("H", node + 4)]
        self.overflows = [self.number("Q", self.value_at(node)) * self.size for node in large]

    def save(self) -> None:
        with self.path.open("r+b") as file:
            file.write(self.data)

    def number(self, kind: str, at: int) -> int:
        return struct.unpack_from(kind, self.data, at)[0]

    def nodes(self, page: int) -> list[int]:
        return [page + self.number("H", page + at) for at in range(NODES, self.number("H", page + LOWER), 2)]

    def value_at(self, node: int) -> int:
        return node + 8 + self.number("H", node + 6)

    def keys(self, page: int) -> list[bytes]:
        return [bytes(self.data[node + 8 : self.value_at(node)]) for node in self.nodes(page)]

    def _tree(self, page: int) -> list[int]:
        if self.number("H", page + FLAGS) == 2:
            return [page]
        return [page, *[one for node in self.nodes(page) for one in self._tree(self.number("I", node) * self.size)]]

    def leaf(self) -> int:
        return self.chance.choice(self.leaves)

    def branch(self) -> int:
        return self.chance.choice(self.branches)

    def node(self, page: int) -> int:
        return self.chance.choice(self.nodes(page))

    def zero(self, at: int, size: int = 0) -> None:
        self.data[at : at + (size or self.size)] = bytes(size or self.size)

    def flip(self, at: int, size: int, was: int | None = None) -> None:
        """Flip one bit of a field, preferably a low one.  ``was`` is the value that the bit must have."""
        bits = [bit for bit in range(8 * size) if was in (None, self.data[at + bit // 8] >> bit % 8 & 1)]
        bit = self.chance.choice(bits[: self.chance.choice([4, 12, None])])
        self.data[at + bit // 8] ^= 1 << bit % 8

    def flip_in_key(self, node: int) -> None:
        self.data[self.chance.randrange(node + 8, self.value_at(node))] ^= 1 << self.chance.randrange(8)

    def add_noise(self) -> None:
        size = self.chance.choice([16, 512, self.size])
        at = self.leaf() + self.chance.randrange(0, self.size, size)
        self.data[at : at + size] = self.chance.randbytes(size)

    def swap_leaves(self) -> None:
        one, other = (slice(page, page + self.size) for page in self.chance.sample(self.leaves, 2))
        self.data[one], self.data[other] = self.data[other], self.data[one]

    def make_stale(self) -> None:
        """Give a leaf the rows of another, as if the write that reused its page had been lost."""
        page, other = self.chance.sample(self.leaves, 2)
        self.data[page + 8 : page + self.size] = self.data[other + 8 : other + self.size]

    def truncate(self) -> None:
        del self.data[len(self.data) - self.chance.randrange(512, len(self.data) // 4, 512) :]
        self.path.write_bytes(b"")

    def free_a_live_page(self) -> None:
        live = {page // self.size for page in self.leaves}
        records = [self.value_at(node) for node in self.nodes(self.free_list)]
        places = [at + 8 * (1 + index) for at in records for index in range(self.number("Q", at))]
        flips = [
            (at, number) for at in places for bit in range(12) if (number := self.number("Q", at) ^ 1 << bit) in live
        ]
        at, number = self.chance.choice(flips)
        struct.pack_into("Q", self.data, at, number)


KINDS = {
    "zeroed leaf": lambda f: f.zero(f.leaf()),
    "zeroed branch": lambda f: f.zero(f.branch()),
    "zeroed header": lambda f: f.zero(f.chance.choice([f.older, f.newer])),
    "zeroed last sector of a leaf": lambda f: f.zero(f.leaf() + f.size - 512, 512),
    "zeroed first overflow page": lambda f: f.zero(f.chance.choice(f.overflows)),
    "zeroed later overflow page": lambda f: f.zero(f.chance.choice(f.overflows) + f.size),
    "zeroed free list": lambda f: f.zero(f.free_list),
    "noise in a leaf": File.add_noise,
    "swapped leaves": File.swap_leaves,
    "stale leaf": File.make_stale,
    "truncated": File.truncate,
    "header: map size": lambda f: f.flip(f.newer + MAP_SIZE, 8),
    "header: last page, higher": lambda f: f.flip(f.newer + LAST_PAGE, 8, was=0),
    "header: last page, lower": lambda f: f.flip(f.newer + LAST_PAGE, 8, was=1),
    "header: root": lambda f: f.flip(f.newer + MAIN_TREE + ROOT, 8),
    "header: flags": lambda f: f.flip(f.newer + f.chance.choice([FREE_TREE, MAIN_TREE]) + TREE_FLAGS, 2),
    "header: depth": lambda f: f.flip(f.newer + MAIN_TREE + DEPTH, 2),
    "header: page count": lambda f: f.flip(f.newer + MAIN_TREE + f.chance.choice([LEAVES, OVERFLOWS]), 8, was=0),
    "header: entries": lambda f: f.flip(f.newer + MAIN_TREE + ENTRIES, 8),
    "header: transaction": lambda f: f.flip(f.chance.choice([f.older, f.newer]) + TRANSACTION, 8),
    "leaf: row count, lower": lambda f: f.flip(f.leaf() + LOWER, 2, was=1),
    "leaf: row count, higher": lambda f: f.flip(f.leaf() + LOWER, 2, was=0),
    "leaf: flags": lambda f: f.flip(f.leaf() + FLAGS, 1),
    "leaf: start of the rows": lambda f: f.flip(f.leaf() + UPPER, 2),
    "leaf: page number": lambda f: f.flip(f.leaf(), 8),
    "leaf: a row's offset": lambda f: f.flip(f.leaf() + NODES, 2),
    "leaf: a value's size": lambda f: f.flip(f.node(f.leaf()), 4),
    "leaf: a row's flags": lambda f: f.flip(f.node(f.leaf()) + 4, 2),
    "leaf: a key's size": lambda f: f.flip(f.node(f.leaf()) + 6, 2),
    "leaf: a key": lambda f: f.flip_in_key(f.node(f.leaf())),
    "branch: row count": lambda f: f.flip(f.branch() + LOWER, 2, was=1),
    "branch: a child's number": lambda f: f.flip(f.node(f.branch()), 4),
    "branch: a key": lambda f: f.flip_in_key(f.chance.choice(f.nodes(f.branch())[1:])),
    "free list: a live page": File.free_a_live_page,
}
