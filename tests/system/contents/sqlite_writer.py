"""``python sqlite_writer.py FUNCTION DATABASE [NAME]``.  It runs in a guest too, so it imports nothing of ours."""

import hashlib
import os
import random
import signal
import sqlite3
import sys
import time

SCHEMA = """
    create table rows (writer, number, data, primary key (writer, number));
    create table total (n);
    insert into total values (0);
"""


def data_of(name, number):
    return hashlib.shake_128(f"{name} {number}".encode()).digest((10, 700, 9000)[number % 3])


def connect(path):
    return sqlite3.connect(path, timeout=600, isolation_level=None)


def write(path, name):
    """Add a row for each "go" of the input, and print its number when it is acknowledged."""
    for number, line in enumerate(sys.stdin):
        if line != "go\n":
            return
        if number % 8 == 0:
            database = connect(path)
        database.execute("begin immediate")
        database.execute("insert into rows values (?, ?, ?)", (name, number, data_of(name, number)))
        database.execute("update total set n = n + 1")
        database.execute("commit")
        print(number, flush=True)
        time.sleep(random.uniform(0, 0.5))


def spoil(path):
    """Spoil the database in a transaction that never ends.  Only its journal can undo that."""
    database = connect(path)
    database.execute("pragma cache_size = 1")
    database.execute("begin immediate")
    database.execute("update rows set data = zeroblob(length(data))")
    os.fsync(os.open(os.path.dirname(path), os.O_RDONLY))
    print("spoiled", flush=True)
    signal.pause()


def check(path):
    """Print the rows, if all is well."""
    database = connect(path)
    assert database.execute("pragma journal_mode").fetchall() == [("delete",)]
    assert (verdict := database.execute("pragma integrity_check").fetchall()) == [("ok",)], verdict
    rows = database.execute("select * from rows").fetchall()
    assert database.execute("select n from total").fetchall() == [(len(rows),)]
    for name, number, data in rows:
        assert data == data_of(name, number), f"row {number} of {name} is spoiled"
        print(f"{name}:{number}")


def create(path):
    connect(path).executescript(SCHEMA)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
