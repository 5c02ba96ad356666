"""Find inconsistencies in the database that a tree walk has filled.

Clients keep working during the walk, so each finding is only a suspected fault.  :mod:`confirming` checks it
again before it is reported.

:mod:`..scan.namespace_database` describes the tables.  In the queries, ``state`` is 1 for an object that exists, 2 for
an absent one and 3 for an unreadable one, and ``via = 0`` means that it was not reached from the root.  ``& (1 << 64) -
1`` turns SQLite's signed integer back into an id.
"""

from collections.abc import Iterator
from itertools import dropwhile, islice
from typing import Final

from qunfs.maintenance.fsck.findings import FINDINGS_MAX, Fault, FaultKind
from qunfs.maintenance.scan.namespace_database import ScanDatabase
from qunfs.objects.codes import COOKIE_MAX, ftype3
from qunfs.objects.fsck_methods import ASIDE, LOST_AND_FOUND
from qunfs.objects.ids import ROOT
from qunfs.objects.state import FIRST_COOKIE

OF_THE_WALK: Final = (FaultKind.LINKS, FaultKind.ORPHAN, FaultKind.CYCLE)
"""Kinds of faults that rest on a name not having been found, so that only another full walk can confirm them."""

_DIRECTORY: Final = int(ftype3.NF3DIR)
_BELOW: Final = """
WITH RECURSIVE below (id) AS (
    VALUES (?) UNION SELECT e.obj FROM entry e JOIN below ON e.dir = below.id WHERE e.obj != ?)
"""
"""Prefix of a query that defines ``below`` as a directory and all under it.  Both parameters are the directory's id."""

_NAMES: Final = "SELECT dir, name FROM entry WHERE obj = ? ORDER BY dir, cookie LIMIT 1000"
_PARENT_KNOWN: Final = "o.parent NOT IN (SELECT id FROM object WHERE state = 3)"
"""SQL condition that excludes directories with an unreadable parent, whose entries are unknown."""


def suspicions(database: ScanDatabase) -> list[Fault]:
    """Run all checks and return the suspected faults, at most FINDINGS_MAX from each check."""
    found: list[Fault] = []
    checks = (_unreadable, _dangling, _mistyped, _named_twice, _parents, _links, _indexes, _orphans, _cycles, _volumes)
    for check in checks:
        found += islice(check(database), FINDINGS_MAX)
    return found


def _unreadable(database: ScanDatabase) -> Iterator[Fault]:
    if database.number("SELECT count(*) FROM object WHERE id = ? AND (state = 2 OR parent != id)", ROOT):
        yield Fault(FaultKind.UNREADABLE, ROOT, text="the root directory is missing, or has a parent")
    for (obj,) in database.each("SELECT id FROM object WHERE state = 3 ORDER BY id"):
        yield Fault(FaultKind.UNREADABLE, obj, text="its stored state is malformed")


def _dangling(database: ScanDatabase) -> Iterator[Fault]:
    query = (
        "SELECT e.dir, e.name, e.obj FROM entry e LEFT JOIN object o ON o.id = e.obj "
        "WHERE o.id IS NULL OR o.state = 2 ORDER BY e.dir, e.name"
    )
    for where, name, obj in database.each(query):
        yield Fault(FaultKind.DANGLING, obj, where, name, f"names object {obj & (1 << 64) - 1:x}, which does not exist")


def _mistyped(database: ScanDatabase) -> Iterator[Fault]:
    query = (
        "SELECT e.dir, e.name, e.obj, e.type, o.type FROM entry e JOIN object o ON o.id = e.obj "
        "WHERE o.state = 1 AND e.type != o.type ORDER BY e.dir, e.name"
    )
    for where, name, obj, recorded, actual in database.each(query):
        yield Fault(
            FaultKind.TYPE,
            obj,
            where,
            name,
            f"the entry says type {recorded}, the object is of type {actual}",
            (recorded,),
        )


def _volumes(database: ScanDatabase) -> Iterator[Fault]:
    """Yield the entries that cross a volume's border, except for its top directory and for recovered objects.

    They are not repaired, because changing an object's volume could give it to the wrong client.
    """
    query = (
        "SELECT e.dir, e.name, e.obj, CASE o.volume WHEN o.id THEN 0 ELSE o.volume END AS home "
        "FROM entry e CROSS JOIN object o ON o.id = e.obj CROSS JOIN object d ON d.id = e.dir "
        "WHERE o.state = 1 AND d.state = 1 AND d.volume != home AND (d.volume OR NOT EXISTS "
        "(SELECT 1 FROM entry p WHERE p.obj = d.id AND substr(p.name, 1, ?) IN (?, ?))) ORDER BY e.dir, e.name"
    )
    for where, name, obj, home in database.each(query, len(ASIDE), ASIDE, LOST_AND_FOUND):
        place = f"in the volume {database.path(home)}" if home else "outside all volumes"
        yield Fault(FaultKind.VOLUME, obj, where, name, f"it belongs {place}; move it there, or replace it with a copy")


def _named_twice(database: ScanDatabase) -> Iterator[Fault]:
    query = "SELECT obj FROM entry WHERE obj IN (SELECT id FROM object WHERE directory AND state = 1) "
    for (obj,) in database.each(query + "GROUP BY obj HAVING count(*) > 1 OR obj = ?", ROOT):
        keep = None if obj == ROOT else _name_to_keep(database, obj)
        for where, name in database.rows(_NAMES, obj):
            if (where, name) != keep:
                text = "the root directory has a name" if keep is None else f"{database.path_of(*keep)} names it too"
                yield Fault(FaultKind.TWICE, obj, where, name, text, keep=keep)


def _name_to_keep(database: ScanDatabase, obj: int) -> tuple[int, bytes]:
    """Choose which name to keep for a directory that has several.

    Prefer the name in the directory's recorded parent, unless that parent is reachable only through the directory
    itself.
    """
    names: list[tuple[int, bytes]] = database.rows(_NAMES, obj)
    parent, via = database.rows("SELECT parent, via FROM object WHERE id = ?", obj)[0]
    order = [where for where in (parent, via) if where and not _leads_through(database, where, obj)]
    for wanted in order:
        for where, name in names:
            if where == wanted:
                return where, name
    return names[0]


def _leads_through(database: ScanDatabase, at: int, obj: int) -> bool:
    """Return whether the path by which the walk has reached ``at`` leads through the directory ``obj``."""
    seen = set()
    while at not in seen and at != ROOT:
        seen.add(at)
        if at == obj:
            return True
        row = database.rows("SELECT via FROM object WHERE id = ?", at)
        if not row or not row[0][0]:
            return False
        at = row[0][0]
    return False


def _parents(database: ScanDatabase) -> Iterator[Fault]:
    """Yield the directories whose recorded parent does not name them, or is reachable only through them."""
    query = (
        "SELECT o.id, o.parent FROM object o JOIN entry e ON e.obj = o.id "
        f"WHERE o.directory AND o.state = 1 AND o.id != ? AND {_PARENT_KNOWN} "
        "GROUP BY o.id HAVING max(e.dir != o.parent) ORDER BY o.id"
    )
    for obj, parent in database.each(query, ROOT):
        where, name = _name_to_keep(database, obj)
        if where != parent:
            recorded = f"{database.path(parent)} (directory {parent & (1 << 64) - 1:x})"
            yield Fault(FaultKind.PARENT, obj, where, name, f"says that its parent is {recorded}", (parent,))


def _links(database: ScanDatabase) -> Iterator[Fault]:
    query = (
        "SELECT o.id, o.nlink, o.ctime, count(*) FROM object o JOIN entry e ON e.obj = o.id "
        "WHERE o.state = 1 AND NOT o.directory GROUP BY o.id HAVING count(*) != o.nlink"
    )
    for obj, nlink, ctime, names in database.each(query):
        yield Fault(FaultKind.LINKS, obj, text=f"its link count is {nlink}, it has {names} names", seen=(ctime, names))


def _indexes(database: ScanDatabase) -> Iterator[Fault]:
    """Yield the directories whose cookies, entry count or link count disagree with their entries.

    Each of these directories was read at a single point in time, so no second walk is needed.
    """
    wrong: dict[int, list[str]] = {}
    for query, text in _INDEX_QUERIES:
        for where, count in islice(database.each(query), FINDINGS_MAX):
            wrong.setdefault(where, []).append(text.format(count=count))
    for where, texts in sorted(wrong.items()):
        if database.number("SELECT NOT torn AND state = 1 FROM object WHERE id = ?", where):
            yield Fault(FaultKind.INDEX, where, text=", ".join(texts))


_INDEX_QUERIES: Final = (
    (
        "SELECT e.dir, count(*) FROM entry e LEFT JOIN cookie c ON c.dir = e.dir AND c.cookie = e.cookie "
        "WHERE c.name IS NOT e.name GROUP BY e.dir",
        "{count} entries without their cookie",
    ),
    (
        "SELECT c.dir, count(*) FROM cookie c LEFT JOIN entry e ON e.dir = c.dir AND e.name = c.name "
        "WHERE e.cookie IS NOT c.cookie GROUP BY c.dir",
        "{count} cookies without their entry",
    ),
    (
        "SELECT dir, count(*) - count(DISTINCT cookie) AS n FROM entry GROUP BY dir HAVING n > 0",
        "{count} cookies used twice",
    ),
    (
        "SELECT e.dir, count(*) FROM entry e JOIN object o ON o.id = e.dir "
        f"WHERE e.cookie < {FIRST_COOKIE} OR e.cookie >= {COOKIE_MAX} OR e.cookie >= o.next_cookie GROUP BY e.dir",
        "{count} cookies out of bounds",
    ),
    (
        "SELECT o.id, (SELECT count(*) FROM entry WHERE dir = o.id) AS n FROM object o "
        "WHERE o.directory AND o.state = 1 AND n != o.entries",
        "an entry count that should be {count}",
    ),
    (
        f"SELECT o.id, 2 + (SELECT count(*) FROM entry WHERE dir = o.id AND type = {_DIRECTORY}) AS n FROM object o "
        "WHERE o.directory AND o.state = 1 AND n != o.nlink",
        "a link count that should be {count}",
    ),
)


def _orphans(database: ScanDatabase) -> Iterator[Fault]:
    query = (
        "SELECT id, ctime, directory FROM object o WHERE state = 1 AND via = 0 "
        "AND NOT EXISTS (SELECT 1 FROM entry WHERE obj = o.id) ORDER BY id"
    )
    for obj, ctime, directory in database.each(query):
        text = "no name leads to it" + (f", nor to {_count_below(database, obj)} objects below it" if directory else "")
        yield Fault(FaultKind.ORPHAN, obj, text=text, seen=(ctime,))


def _count_below(database: ScanDatabase, obj: int) -> int:
    return database.number(_BELOW + "SELECT count(*) FROM below", obj, obj) - 1


def _cycles(database: ScanDatabase) -> Iterator[Fault]:
    """Yield one fault for each cycle of directories.

    A directory is in or below a cycle unless it is reachable from the root, an orphan or an unreadable directory.
    """
    database.rows("CREATE TEMP TABLE IF NOT EXISTS loose (id INTEGER PRIMARY KEY)")
    database.rows("DELETE FROM loose")
    database.rows(
        "INSERT INTO loose SELECT id FROM object WHERE directory AND state = 1 AND via = 0 AND id NOT IN ("
        "WITH RECURSIVE below (id) AS ("
        "SELECT id FROM object o WHERE directory AND via = 0 "
        "AND (state != 1 OR NOT EXISTS (SELECT 1 FROM entry WHERE obj = o.id)) "
        "UNION SELECT e.obj FROM entry e JOIN below ON e.dir = below.id) SELECT id FROM below)"
    )
    while start := database.rows("SELECT min(id) FROM loose")[0][0]:
        cycle = _cycle_above(database, start)
        if not cycle:
            database.rows("DELETE FROM loose WHERE id = ?", start)
            continue
        member = min(cycle)
        where, name = cycle[member]
        ctime = database.number("SELECT ctime FROM object WHERE id = ?", member)
        below = _count_below(database, member)
        text = f"{len(cycle)} directories form a cycle, so {below + 1} objects are unreachable from the root"
        yield Fault(FaultKind.CYCLE, member, where, name, text, (ctime,))
        database.rows(_BELOW + "DELETE FROM loose WHERE id IN below", member, member)
        database.rows("DELETE FROM loose WHERE id = ?", member)


def _cycle_above(database: ScanDatabase, start: int) -> dict[int, tuple[int, bytes]]:
    """Follow parents from a directory up to a cycle, and return a map from each member to its parent and name.

    The result is empty if the chain of parents ends without a cycle, which damage can cause.
    """
    up: dict[int, tuple[int, bytes]] = {}
    at = start
    while at not in up:
        rows = database.rows(
            "SELECT e.dir, e.name FROM entry e JOIN loose ON loose.id = e.dir WHERE e.obj = ? ORDER BY e.dir, e.name",
            at,
        )
        if not rows:
            return {}
        up[at] = rows[0]
        at = rows[0][0]
    return dict(dropwhile(lambda step: step[0] != at, up.items()))  # The steps before ``at`` only led to the cycle.
