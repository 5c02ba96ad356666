"""``python replay.py FILE`` prints what a release makes of each recorded call and message.

Both releases run this very file, so it imports nothing of the tests.
"""

import sys
from hashlib import blake2b

import msgpack

from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ZERO_HISTORY
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Type
from qunfs.protocol.model.operation import parse_operation_untrusted
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.execution import run_query, run_update
from qunfs.protocol.store.interface import NO_ROWS, Overlay

REPLIES = {int(kind) for kind in Type if kind.name.endswith("_REPLY")}


def digest(value):
    return blake2b(msgpack.packb(value), digest_size=8).hexdigest()


def call(wire, client, states):
    """Return the method, how it ends, and digests of its answer and of the rows that it changes."""
    operation = parse_operation_untrusted(wire)
    method = REGISTRY.find(operation.method, operation.version)
    if method is None:
        return f"{operation.method} is unknown"
    views = {obj: Overlay(NO_ROWS, b"", dict(rows)) for obj, rows in states}
    if client is None:
        run = run_query(method, operation, views)
    else:
        run = run_update(method, operation, client, views=views, limits=DEFAULT_LIMITS, registry=REGISTRY)
    rows = [sorted(view.changes().items()) for view in views.values()] if run.effective and client is not None else []
    return f"{operation.method} code {int(run.code)} answer {digest(run.answer)} rows {digest(rows)}"


def message(payload):
    """Return the type, and a digest of what the message gives when it is parsed and packed again."""
    if payload[0] in REPLIES:
        number, parsed = parse_reply_untrusted(payload)
    else:
        number, parsed = parse_to_server_untrusted(payload, 1, lambda _: ZERO_HISTORY)
    return f"message-{payload[0]} {digest(parsed.pack(number) if hasattr(parsed, 'pack') else None)}"


if __name__ == "__main__":
    with open(sys.argv[1], "rb") as file:
        for kind, *fields in msgpack.Unpacker(file):
            try:
                print((call if kind == "call" else message)(*fields))
            except MalformedMessage:
                print(f"{kind} is malformed")
