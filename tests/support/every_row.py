"""A small store with rows of every kind, and all that can be read from it.  ``checksums-1.tar.xz`` holds it too."""

from functools import partial

from qunfs.protocol.model.errors import ObjectReaped
from qunfs.protocol.model.methods import FINAL_KEY
from tests.support.records import history_of, method_at

ROOT, ACTIVE, LOGGED, RESTING, REMOVED, REAPED, FETCHED, UNUSED = OBJECTS = (1, 2, 3, 4, 5, 6, 7, 8)
GENESIS = {ROOT: {b"mode": b"0755"}}
KEYS = [b"name %d" % number for number in range(12)]


def update(store, obj, changes):
    last = store.history(obj).latest
    record = method_at(last.lt.time + 1, obj)
    store.add_version(obj, record.lt, last.lt, changes, b"answer %d" % record.lt.time)
    store.set_history(obj, history_of(last, record))


def fill(store):
    """Store rows of every kind, on several pages, and leave one update in the log."""
    for number in range(3):
        for obj in (ROOT, ACTIVE, LOGGED, RESTING, REMOVED, REAPED):
            update(store, obj, dict.fromkeys(KEYS[number:10:3], b"%d of %d " % (number, obj) * 4))
    update(store, REMOVED, {FINAL_KEY: (77).to_bytes(8)})
    building = store.build(FETCHED)
    record = method_at(9, FETCHED)
    store.extend(building, [(key, b"fetched") for key in KEYS[:10]])
    store.add_built(FETCHED, record.lt, building, b"answer")
    store.set_history(FETCHED, history_of(record))
    store.extend(store.build(ACTIVE), [(b"half", b"fetched")])
    store.reap(REAPED)
    store.set_note(b"starts", b"mine")
    store.rest([RESTING])
    update(store, LOGGED, {KEYS[0]: b"logged"})
    store.commit()


def shown(store, obj):
    """Return all that a reply about an object can depend on."""
    try:
        history = store.history(obj)
        kept = store.kept(obj)
    except ObjectReaped:
        return "reaped"
    head = history.head.src
    values = [store.open(obj, head).get(key) for key in KEYS]
    versions = [(lt, store.answer(obj, lt), list(store.open(obj, lt).scan())) for lt in kept]
    return history, values, versions, [store.difference(obj, lt, head, b"", 1 << 20) for lt in kept]


READS = [
    *(partial(shown, obj=obj) for obj in OBJECTS),
    lambda store: (store.histories(0, 99), store.list_objects(0, 99), store.ended(0, 99)),
    lambda store: (store.object_counts(), store.note(b"starts"), store.note(b"other")),
]
