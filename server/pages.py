"""Read an LMDB file page by page, and check its structure.

LMDB trusts its file: a bad page can abort the process, hide rows, or make it allocate without limit.  This reader maps
nothing and checks everything.  Unlike ``lmdb.verify``, it tells which keys a bad page had, and can begin at any key, so
that a database in use can be read in slices between its transactions.

The layout is that of LMDB 0.9 on a 64-bit machine.  Pages 0 and 1 are headers, and the newer one points to two B-trees:
one of rows, and one that lists the free pages.  A tree's page is a list of *nodes*.  In a *branch* page each node has a
key and the number of a child page, and in a *leaf* page a key and a value.  A large value has *overflow* pages of its
own.

A sound file passes these checks:

* The headers are of consecutive transactions.  The counts of used and free pages add up to the last page, which is in
  the file, and the root has the tree's depth.
* A page has its own number, and is not free.  Its nodes fill its end exactly, and its keys are in order and within the
  bounds that its parent gives.

A bad page loses the keys up to the next sound row.  But the branches' keys and the leaves' counts are redundant.  If
all rows can be found in order without them, nothing is lost.  Compaction and salvage read through this module too.
"""

import errno
import os
import struct
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from operator import lt
from typing import Final, NamedTuple

from qunfs.server.checksums import CHECKSUM_BYTES, RowDamaged, is_sound

Row = tuple[bytes, bytes]

_PAGE: Final = struct.Struct("=Q2xHHH")
"""A page's number, its flags, the end of its nodes' offsets, and the start of its nodes."""
_OVERFLOW_PAGE: Final = struct.Struct("=Q2xHI")
"""The number, flags and page count of the first page of a large value."""
_NODE: Final = struct.Struct("=IHH")
"""A node's value size and flags, which in a branch are its child's number, and its key size."""
_META: Final = struct.Struct("=Q2xH4xII16x48s48sQQ")
"""A header page: its number, flags, magic number and version, two trees, the last page and the transaction."""
_TREE: Final = struct.Struct("=IHHQQQQQ")
"""LMDB's ``MDB_db``, whose fields are those of :class:`_Tree`."""
_NUMBER: Final = struct.Struct("=Q")
_BRANCH = 1
_LEAF = 2
_OVERFLOW = 4
_META_FLAG = 8
_MAGIC = 0xBEEFC0DE
_VERSION = 1
_INTEGER_KEYS: Final = 8
_NO_PAGE: Final = (1 << 64) - 1
_META_PAGES: Final = 2
_PAGE_SIZES: Final = [1 << bits for bits in range(9, 16)]
_DEPTH_MAX: Final = 32
_CACHED_PAGES: Final = 256


class _Tree(NamedTuple):
    page_bytes: int
    flags: int
    depth: int
    branches: int
    leaves: int
    overflows: int
    entries: int
    root: int


class _Meta(NamedTuple):
    """One of the two headers, which transactions write in turn."""

    is_labeled: bool
    """Whether the page's number, flags, magic number and version are those of a header."""
    free: _Tree
    main: _Tree
    last_page: int
    transaction: int


class Leaf(NamedTuple):
    """A page of rows."""

    number: int
    rows: list[Row]
    """The rows whose checksums are right, in order and without the checksums."""
    damaged: list[Row]
    """The other rows, as they are stored."""
    places: list[int]
    """For each damaged row, the number of sound rows before it."""
    large_bytes: int
    """The size of the values that have pages of their own."""


class Gap(NamedTuple):
    """A part of the tree that cannot be read.  It had no key below ``start``, and ends before the next row."""

    start: bytes


class Pages:
    """The last committed state of an open file, which must not change while this is in use.

    Raises RowDamaged if the headers are unusable.  Everything here can raise OSError.
    """

    def __init__(self, file: int, has_checksums: bool = True) -> None:
        self._file = file
        self.has_checksums: Final = has_checksums
        first = self._meta(0)
        self.page_bytes = first.free.page_bytes
        if self.page_bytes not in _PAGE_SIZES:
            raise RowDamaged("its first header is unreadable")
        self._metas = [first, self._meta(1)]
        if self._metas[1].free.page_bytes != self.page_bytes:
            raise RowDamaged("its second header is unreadable")
        self._file_pages = os.fstat(file).st_size // self.page_bytes
        self._newest = max(self._metas, key=lambda meta: meta.transaction)
        self._free: set[int] = set()
        self._is_lenient = False
        self._branch = lru_cache(_CACHED_PAGES)(self._read_branch)
        self.leaf = lru_cache(_CACHED_PAGES)(self._read_leaf)

    @property
    def tree(self) -> _Tree:
        """The header's description of the tree of rows."""
        return self._newest.main

    def check_header(self) -> bool:
        """Return whether the headers and the list of free pages agree with each other and with the file.

        Later reads use the header that is really the newer one, and reject free pages.  Raises RowDamaged if it is
        unclear which that is.
        """
        free_lists = [self._free_list(meta) for meta in self._metas]
        index = self._newer_header(free_lists)
        meta = self._newest = self._metas[index]
        free_list = free_lists[index]
        free = [number for pages in (free_list or {}).values() for number in pages]
        self._free = set(free)
        self._forget_pages()
        if free_list is None or not self._are_headers_sound(index):
            return False
        used = sum(tree.branches + tree.leaves + tree.overflows for tree in (meta.free, meta.main))
        counts_add_up = _META_PAGES + used + len(free) == meta.last_page + 1 <= self._file_pages
        are_free_pages_valid = len(self._free) == len(free) and max(free, default=0) <= meta.last_page
        if not counts_add_up or not are_free_pages_valid or meta.main.root in self._free:
            return False
        depth = 0 if meta.main.root == _NO_PAGE else self._depth()
        return depth == meta.main.depth

    def _newer_header(self, free_lists: list[dict[int, tuple[int, ...]] | None]) -> int:
        """Return the page number of the newer header.  Raises RowDamaged if that is unclear.

        The headers are of consecutive transactions.  A header's transaction number may be damaged, but there is a
        second witness: each transaction lists the pages that it has freed under its number.
        """
        numbers = [meta.transaction for meta in self._metas]
        if not any(numbers):  # The file is new.
            return 0
        last_freed_in = [max(free_list or [0]) for free_list in free_lists]
        votes = {int(second > first) for first, second in (numbers, last_freed_in) if abs(first - second) == 1}
        if len(votes) != 1:
            raise RowDamaged("its headers do not tell which of them is the newer")
        return votes.pop()

    def _are_headers_sound(self, newer_index: int) -> bool:
        newer = self._metas[newer_index]
        older = self._metas[1 - newer_index]
        is_new_file = not newer.transaction and not older.transaction
        are_consecutive = is_new_file or newer.transaction - older.transaction == 1
        has_usual_flags = (newer.free.flags, newer.main.flags) == (_INTEGER_KEYS, 0)
        return newer.is_labeled and older.is_labeled and are_consecutive and has_usual_flags

    def set_lenient(self, is_lenient: bool) -> None:
        """Choose whether to read leniently, which can recover rows when only the tree's structure is damaged.

        A lenient read ignores the keys in branch pages, and those fields of a leaf's header that its rows imply.
        """
        self._is_lenient = is_lenient
        self._forget_pages()

    def walk(self, start: bytes = b"", stop: bytes | None = None) -> Iterator[Leaf | Gap]:
        """Yield, in order, the leaves and gaps that may have keys with start <= key < stop.

        This is a depth-first search.  Each page is visited with the range of keys that its parents allow it, and a leaf
        with keys outside that range, or out of order with the leaves before it, is reported as a gap.
        """
        following = b""  # The lowest key that can follow the rows so far.
        waiting: list[tuple[int, int, bytes, bytes | None]] = []  # Page number, depth, and the range's two ends.
        if self.tree.root != _NO_PAGE:
            waiting.append((self.tree.root, 1, b"", None))
        while waiting:
            number, depth, low, high = waiting.pop()
            if stop is not None and low >= stop:
                return
            if depth > _DEPTH_MAX or (high is not None and low >= high):
                yield Gap(following)
            elif branch := self._branch(number, depth):
                keys, children = branch
                first = max(0, bisect_right(keys, start) - 1) if start else 0
                end = len(keys) if stop is None else max(first + 1, bisect_right(keys, stop))
                for at in reversed(range(first, end)):
                    below = keys[at + 1] if at + 1 < len(keys) else high
                    if below is not None and high is not None:
                        below = min(below, high)
                    bounds = (b"", None) if self._is_lenient else (max(low, keys[at]), below)
                    waiting.append((children[at], depth + 1, *bounds))
            else:
                leaf = self.leaf(number)
                if leaf is None:
                    yield Gap(max(low, following))
                elif not _is_within(leaf, max(low, following), high):
                    yield Gap(following)  # Either the leaf is wrong or its bounds are.
                else:
                    if leaf.rows:
                        following = leaf.rows[-1][0] + b"\0"
                    yield leaf

    def scan(self, start: bytes = b"", stop: bytes | None = None) -> Iterator[Row]:
        """Yield the rows with start <= key < stop.  Raises RowDamaged at a page that has any damage."""
        for page in self.walk(start, stop):
            if isinstance(page, Gap):
                raise RowDamaged("a page is unreadable")
            if page.damaged:
                raise RowDamaged("a row has a wrong checksum")
            yield from rows_between(page.rows, start, stop)

    def _depth(self) -> int:
        """Return the number of pages from the root down to the first leaf."""
        number = self.tree.root
        depth = 1
        while depth < _DEPTH_MAX and (branch := self._branch(number, depth)):
            number = branch[1][0]
            depth += 1
        return depth

    def _forget_pages(self) -> None:
        self._branch.cache_clear()
        self.leaf.cache_clear()

    def _meta(self, number: int) -> _Meta:
        # Header 0 is at offset 0, and is read before ``page_bytes`` is known.
        data = os.pread(self._file, _META.size, number and self.page_bytes).ljust(_META.size, b"\0")
        *label, free, main, last_page, transaction = _META.unpack(data)
        trees = [_Tree(*_TREE.unpack(tree)) for tree in (free, main)]
        return _Meta(label == [number, _META_FLAG, _MAGIC, _VERSION], trees[0], trees[1], last_page, transaction)

    def _read(self, number: int) -> bytes:
        """Return a page, or zeros if it cannot be in use or is another page's copy."""
        if _META_PAGES <= number < self._file_pages and number not in self._free:
            page = self._pread(self.page_bytes, number * self.page_bytes)
            if _NUMBER.unpack_from(page)[0] == number:
                return page
        return bytes(self.page_bytes)

    def _pread(self, size: int, offset: int) -> bytes:
        """Read from the file.  A sector that the disk cannot read is damage like any other."""
        try:
            return os.pread(self._file, size, offset).ljust(size, b"\0")
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return bytes(size)

    def _read_branch(self, number: int, depth: int) -> tuple[list[bytes], list[int]] | None:
        """Return the lowest key and the number of each child, or None if the page is not a sound branch."""
        if self._is_lenient and depth == self.tree.depth:
            return None
        page = self._read(number)
        nodes = _PAGE.unpack_from(page)[1] == _BRANCH and self._nodes(page, is_leaf=False)
        if not nodes:
            return None
        return [b"", *[key for key, _, _ in nodes[1:]]], [child for _, _, child in nodes]

    def _read_leaf(self, number: int) -> Leaf | None:
        """Return a leaf, or None if the page is not a sound leaf."""
        stored = self._stored_rows(self._read(number))
        if stored is None:
            return None
        wrong: list[int] = []
        rows = stored
        if self.has_checksums:
            rows = [(key, value[:-CHECKSUM_BYTES]) for key, value in stored if is_sound(key, value)]
            if len(rows) < len(stored):
                wrong = [at for at, row in enumerate(stored) if not is_sound(*row)]
        damaged = [stored[at] for at in wrong]
        places = [at - before for before, at in enumerate(wrong)]
        keys = [key for key, _ in rows]
        large_bytes = sum([len(value) for _, value in stored if 2 * len(value) > self.page_bytes])
        if not all(map(lt, keys, keys[1:], strict=False)):
            return None
        return Leaf(number, rows, damaged, places, large_bytes)

    def _stored_rows(self, page: bytes) -> list[Row] | None:
        if _PAGE.unpack_from(page)[1] != _LEAF and not self._is_lenient:
            return None
        nodes = self._nodes(page, is_leaf=True, is_lenient=self._is_lenient)
        if nodes is None:
            return None
        rows = []
        for key, value, large_bytes in nodes:
            whole: bytes | None = value
            if large_bytes:  # The node has only the number of the first overflow page.
                whole = self._large_value(_NUMBER.unpack(value)[0], large_bytes)
            if whole is None and not self.has_checksums:
                return None
            rows.append((key, whole or b""))
        return rows

    def _large_value(self, number: int, size: int) -> bytes | None:
        _, flags, count = _OVERFLOW_PAGE.unpack_from(self._read(number))
        if flags != _OVERFLOW or size + _PAGE.size > count * self.page_bytes or number + count > self._file_pages:
            return None
        if not self._free.isdisjoint(range(number, number + count)):
            return None
        return self._pread(size, number * self.page_bytes + _PAGE.size)

    def _nodes(self, page: bytes, is_leaf: bool, is_lenient: bool = False) -> list[tuple[bytes, bytes, int]] | None:
        """Return each node's key, its value, and its child or the size of its large value.  None means damage.

        The nodes of a sound page fill its end exactly, and its header lists each of them.  So either is enough.
        """
        _, _, lower, upper = _PAGE.unpack_from(page)
        count = (min(lower, len(page)) - _PAGE.size) // 2
        offsets = struct.unpack_from(f"={max(0, count)}H", page, _PAGE.size)
        nodes = _nodes_from(page, upper, is_leaf)
        if nodes and _PAGE.size + 2 * len(nodes) == lower <= upper and nodes.keys() == set(offsets):
            return [nodes[offset] for offset in offsets]
        if not is_lenient:
            return None
        listed = _nodes_from(page, min(offsets, default=0), is_leaf)
        if listed.keys() == set(offsets) and len(listed) > len(nodes):
            nodes = listed
        return sorted(nodes.values()) or None

    def _free_list(self, meta: _Meta) -> dict[int, tuple[int, ...]] | None:
        """Return the free pages by the transaction that freed them, or None if the list is damaged."""
        free_pages: dict[int, tuple[int, ...]] = {}
        waiting = [] if meta.free.root == _NO_PAGE else [(meta.free.root, 1)]
        seen = set()
        while waiting:
            number, depth = waiting.pop()
            if number in seen:
                return None
            seen.add(number)
            branch = self._read_branch(number, 0) if depth < meta.free.depth else None
            if branch is not None:
                waiting += [(child, depth + 1) for child in reversed(branch[1])]
                continue
            rows = self._stored_rows(self._read(number))
            if rows is None or depth != meta.free.depth:
                return None
            for key, value in rows:
                pages = _page_numbers(value)
                if pages is None or len(key) != _NUMBER.size:
                    return None
                free_pages[_NUMBER.unpack(key)[0]] = pages
        if len(free_pages) != meta.free.entries or list(free_pages) != sorted(free_pages):
            return None
        return free_pages


def rows_between(rows: list[Row], start: bytes, stop: bytes | None) -> list[Row]:
    """Return the rows of a leaf that have start <= key < stop."""
    return rows[bisect_right(rows, (start,)) : None if stop is None else bisect_right(rows, (stop,))]


def _is_within(leaf: Leaf, low: bytes, high: bytes | None) -> bool:
    """Return whether all of a leaf's sound rows have low <= key < high."""
    if not leaf.rows:
        return True
    return leaf.rows[0][0] >= low and (not high or leaf.rows[-1][0] < high)


def _nodes_from(page: bytes, offset: int, is_leaf: bool) -> dict[int, tuple[bytes, bytes, int]]:
    """Return the nodes by their offsets if they lead from ``offset`` exactly to the page's end, or else none."""
    nodes = {}
    unpack = _NODE.unpack_from
    last = len(page) - _NODE.size
    while _PAGE.size < offset <= last:
        size, flags, key_bytes = unpack(page, offset)
        key_at = offset + 8
        end = value_at = key_at + key_bytes
        if not is_leaf:
            number = size | flags << 32
        elif not flags:
            number = 0
            end += size
        elif flags == 1 and size:
            number = size
            end += 8
        else:
            return {}
        nodes[offset] = page[key_at:value_at], page[value_at:end], number
        offset = end + (end & 1)
    return nodes if offset == len(page) else {}


def _page_numbers(value: bytes) -> tuple[int, ...] | None:
    """Parse a record of free pages: their count, and then their numbers in descending order."""
    with suppress(struct.error):
        numbers = struct.unpack_from(f"={_NUMBER.unpack_from(value)[0]}Q", value, _NUMBER.size)
        # Each number must exceed the next, and the last must lie beyond the header pages.
        if all(map(lt, (*numbers[1:], _META_PAGES - 1), numbers, strict=False)):
            return numbers
    return None
