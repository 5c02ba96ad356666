"""Queries in the outdated protocol that a client of the previous release may use get that release's results."""

import msgpack

from qunfs.objects import REGISTRY
from qunfs.objects.own_type_ids import FIRST_OWN, OWN_TYPE
from qunfs.objects.resize_methods import READ_NAMESPACE
from qunfs.protocol.model.methods import FIRST_ROW, TYPE_KEY
from qunfs.protocol.model.operation import Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.replica.execution import run_query
from qunfs.protocol.store.interface import NO_ROWS, Overlay


def rows_read_in(protocol):
    view = Overlay(NO_ROWS, b"", {TYPE_KEY: OWN_TYPE.encode(), FIRST_ROW: b"value"})
    operation = Operation((FIRST_OWN,), ("",), READ_NAMESPACE, protocol, pack((b"", 0)), Credentials(0, 0))
    run = run_query(REGISTRY.find(READ_NAMESPACE, protocol), operation, {FIRST_OWN: view})
    return msgpack.unpackb(run.answer)[0]


def test_own_objects_are_empty_in_protocol_17() -> None:
    assert rows_read_in(17) == []
    assert rows_read_in(18) == [[FIRST_ROW, 0, b"value"]]
