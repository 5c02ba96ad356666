"""This plug-in of pytest writes what tests make replicas run and parse to the file that QUNFS_RECORD names.

Clients send in the protocol QUNFS_RECORD_PROTOCOL meanwhile, so the rows are those that its release can meet.
If QUNFS_RECORD_SAMPLE is set, the files in sampled_tests.txt run only the tests that are listed there.
"""

import os
from collections import Counter
from pathlib import Path

import msgpack
import pytest

ROWS_MAX = 200
ALIKE_MAX = 20
"""So many messages of one type and length are kept, and so many calls of one method in one test."""


def pytest_collection_modifyitems(items):
    if not os.environ.get("QUNFS_RECORD_SAMPLE"):
        return
    lines = Path(__file__).with_name("sampled_tests.txt").read_text().splitlines()
    listed = {line for line in lines if not line.startswith("#")}
    sampled_files = {_file_of(line) for line in listed}
    collected = {name for item in items for name in (_file_of(item.nodeid), _function_of(item))}
    if missing := listed - collected:
        raise pytest.UsageError(f"sampled_tests.txt names tests that are gone: {', '.join(sorted(missing))}")
    items[:] = [item for item in items if _file_of(item.nodeid) not in sampled_files or _function_of(item) in listed]


def _file_of(nodeid):
    return nodeid.partition("::")[0]


def _function_of(item):
    return item.nodeid.partition("[")[0]


@pytest.fixture(scope="session", autouse=True)
def recording():
    from qunfs.objects import REGISTRY
    from qunfs.protocol.model.limits import DEFAULT_LIMITS
    from qunfs.protocol.model.protocol_numbers import protocol_of
    from qunfs.protocol.replica import execution
    from qunfs.protocol.replica.state_machine import Replica
    from tests.mutants.patching import wrap

    protocol = int(os.environ["QUNFS_RECORD_PROTOCOL"])
    alike = Counter()
    object.__setattr__(DEFAULT_LIMITS, "protocol", protocol)

    def note_call(method, operation, client, views):
        test = os.environ.get("PYTEST_CURRENT_TEST", "")
        alike[test, operation.method] += 1
        if alike[test, operation.method] > ALIKE_MAX and not test.startswith("tests/compat/rolling/"):
            return
        if method is REGISTRY.find(operation.method, operation.version) and protocol_of(operation.version) <= protocol:
            states = [
                (obj, [row for row, _ in zip(view.scan(), range(ROWS_MAX + 1), strict=False)])
                for obj, view in views.items()
            ]
            if all(len(rows) <= ROWS_MAX for _, rows in states):
                file.write(msgpack.packb(("call", operation.wire, client, states)))

    def note_message(payload):
        alike[payload[:1], len(payload)] += 1
        if payload and alike[payload[:1], len(payload)] <= ALIKE_MAX:
            file.write(msgpack.packb(("message", payload)))

    def query(real, method, operation, views, *rest):
        note_call(method, operation, None, views)
        return real(method, operation, views, *rest)

    def update(real, method, operation, client, views, *rest):
        # Real replicas admit no such update, so their older release never meets the rows that it writes.
        assert protocol_of(operation.version) <= protocol, "this test needs a later protocol"
        note_call(method, operation, client, views)
        return real(method, operation, client, views, *rest)

    def step(real, replica, origin, payload, *times):
        note_message(payload)
        sends = real(replica, origin, payload, *times)
        for send in sends:
            note_message(send.payload)
        return sends

    with open(os.environ["QUNFS_RECORD"], "ab", buffering=0) as file:
        wrap(execution.run_query, query)
        wrap(execution.run_update, update)
        wrap(Replica.step, step)
        yield
