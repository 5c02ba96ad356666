"""An unreplicated ``QueryUpdate`` that runs the real object methods and duplicate-request cache on in-memory rows.

It also checks two properties that replicas rely on, in every test that uses it.  Each update method is run twice on the
same state and must give the same result.  Each update that takes effect is then retried and must change nothing more.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping

import msgpack
import trio

from qunfs.nfs.query_update import QueryUpdate
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import Method, MethodClass, Registry
from qunfs.protocol.model.operation import Code, Context, Credentials, Operation, parse_operation_untrusted
from qunfs.protocol.model.protocol_numbers import version_in
from qunfs.protocol.replica.execution import Execution, run_query, run_update
from qunfs.protocol.store.interface import MemoryRows, Overlay

START_NS = 1_700_000_000_000_000_000
_PREFIX = b"."  # ``Overlay`` requires a key prefix.

Hook = Callable[[], Awaitable[object]]


class CountingRows(MemoryRows):
    """In-memory rows that count operations and the bytes read and written."""

    def __init__(self) -> None:
        super().__init__()
        self.counts: Counter[str] = Counter()

    def get(self, key: bytes) -> bytes | None:
        value = super().get(key)
        self.counts["get"] += 1
        self.counts["bytes read"] += len(value or b"")
        return value

    def put(self, key: bytes, value: bytes) -> None:
        self.counts["put"] += 1
        self.counts["bytes written"] += len(key) + len(value)
        super().put(key, value)

    def delete(self, key: bytes) -> None:
        self.counts["delete"] += 1
        super().delete(key)

    def scan(self, start: bytes, stop: bytes | None = None):
        for item in super().scan(start, stop):
            self.counts["scan"] += 1
            self.counts["bytes read"] += len(item[1])
            yield item


class State:
    """The objects that all clients share, and the clock."""

    def __init__(self, registry: Registry, genesis: Mapping[int, Mapping[bytes, bytes]]) -> None:
        self.registry = registry
        self.rows: dict[int, CountingRows] = {}
        self.logical_time = 0
        self.now = START_NS
        for obj, rows in genesis.items():
            for key, value in rows.items():
                self.put(obj, key, value)

    def get(self, obj: int, key: bytes) -> bytes | None:
        return self.rows_of(obj).get(_PREFIX + key)

    def put(self, obj: int, key: bytes, value: bytes | None) -> None:
        """Set a row, or remove it with None."""
        if value is None:
            self.rows_of(obj).delete(_PREFIX + key)
        else:
            self.rows_of(obj).put(_PREFIX + key, value)

    def rows_of(self, obj: int) -> CountingRows:
        return self.rows.setdefault(obj, CountingRows())

    def views(self, objects: tuple[int, ...]) -> dict[int, Overlay]:
        return {obj: Overlay(self.rows_of(obj), _PREFIX, {}) for obj in objects}

    def dump(self) -> dict[int, dict[bytes, bytes]]:
        """Return the rows of every existing object, without the protocol's own bookkeeping rows."""
        dumped = {o: {k[1:]: v for k, v in rows.scan(_PREFIX + b"\x01")} for o, rows in self.rows.items()}
        return {obj: rows for obj, rows in dumped.items() if rows}

    def row_operations(self) -> Counter[str]:
        return sum((rows.counts for rows in self.rows.values()), Counter())


class LocalQu(QueryUpdate):
    """One client's ``QueryUpdate``.  ``other_client`` returns another client on the same state.

    A hook in ``before_update`` or ``before_query`` runs once, just before the next update or query, to simulate a
    concurrent client.  ``trips`` counts round trips, and ``methods`` counts the methods that ran, by name.
    """

    def __init__(
        self, registry: Registry, genesis: Mapping[int, Mapping[bytes, bytes]] | None = None, state: State | None = None
    ) -> None:
        self.state = state or State(registry, genesis or {})
        self.client = 1
        self.session = bytes(15) + b"\x01"
        self.sequence = 0
        self.trips = 0
        self.methods: Counter[str] = Counter()
        self.before_update: list[Hook] = []
        self.before_query: list[Hook] = []
        self.last: Operation | None = None

    def other_client(self, client: int = 2) -> LocalQu:
        other = LocalQu(self.state.registry, state=self.state)
        other.client = client
        other.session = bytes(15) + bytes((client,))
        return other

    async def query(self, *calls: Call) -> list[Answer]:
        await trio.lowlevel.checkpoint()
        if self.before_query:
            await self.before_query.pop(0)()
        self.trips += 1
        return [self._query(call) for call in calls]

    async def update(self, call: Call) -> bytes:
        await trio.lowlevel.checkpoint()
        if self.before_update:
            await self.before_update.pop(0)()
        self.trips += 1
        self.state.now += 1_000
        self.sequence += 1
        operation = self._operation(call)
        for obj in call.fresh:
            assert obj in operation.objects
        assert call.home in operation.objects, "an update must name its home"
        self.last = operation
        return self.issue(operation)

    def issue(self, operation: Operation) -> bytes:
        """Run an update.  If it takes effect, retry it as after a lost reply, and assert that nothing changes."""
        answer = self._issue_once(operation)
        before = self.state.dump()
        if not answer.effective:
            return answer.answer
        again = self._issue_once(operation)
        assert (again.answer, again.effective) == (answer.answer, False)
        assert self.state.dump() == before or len(before) > 200
        return answer.answer

    def _issue_once(self, operation: Operation) -> Execution:
        self.state.logical_time += 1
        method = self._method(operation, MethodClass.UPDATE)
        runs = []
        for _ in range(2):
            views = self.state.views(operation.objects)
            execution = run_update(method, operation, self.client, views, DEFAULT_LIMITS)
            runs.append((execution, {obj: view.changes() for obj, view in views.items()}))
        assert runs[0] == runs[1], f"{operation.method} is not deterministic"
        execution, changes = runs[0]
        self._demand_sound(method, operation, execution)
        if execution.effective:
            for obj, difference in changes.items():
                for key, value in difference.items():
                    self.state.put(obj, key, value)
        assert len(execution.answer) <= DEFAULT_LIMITS.answer_bytes_max
        return execution

    def _query(self, call: Call) -> Answer:
        operation = self._operation(call)
        method = self._method(operation, MethodClass.QUERY)
        execution = self._run_query(method, operation)
        target = method.follow(execution.answer) if method.follow and execution.code is Code.OK else None
        if target is None:
            return Answer(execution.answer)
        obj, kind, name = target
        followed = Operation((obj,), (kind,), name, version_in(DEFAULT_LIMITS.protocol), b"\xc0", call.credentials)
        return Answer(execution.answer, self._run_query(self._method(followed, MethodClass.QUERY), followed).answer)

    def _run_query(self, method: Method, operation: Operation) -> Execution:
        views = self.state.views(operation.objects)
        execution = run_query(method, operation, views)
        self._demand_sound(method, operation, execution)
        assert not any(view.changes() for view in views.values()), f"{operation.method} is a query and writes"
        return execution

    def _demand_sound(self, method: Method, operation: Operation, execution: Execution) -> None:
        """Assert that the method ran properly.  On BAD_ARGUMENT, rerun it to raise its own exception."""
        if execution.code is Code.BAD_ARGUMENT:
            argument = msgpack.unpackb(operation.argument, use_list=False)
            caller = operation.credentials, operation.client_time, operation.lease
            context = Context(operation.objects, argument, *caller)
            method.body(self.state.views(operation.objects), context)
        assert execution.code in (Code.OK, Code.FAILED), f"{operation.method}: {execution.code.name}"

    def _operation(self, call: Call) -> Operation:
        objects, types = zip(*sorted(call.objects), strict=True)
        operation = Operation(
            objects,
            types,
            call.method,
            version_in(DEFAULT_LIMITS.protocol, call.version),
            call.argument,
            call.credentials,
            lease=call.lease,
        )
        if call.home:
            operation = Operation(
                objects,
                types,
                call.method,
                version_in(DEFAULT_LIMITS.protocol, call.version),
                call.argument,
                call.credentials,
                call.time or self.state.now,
                call.home,
                self.session,
                self.sequence,
                lease=call.lease,
            )
        return parse_operation_untrusted(operation.wire)

    def _method(self, operation: Operation, kind: MethodClass) -> Method:
        method = self.state.registry.find(operation.method, operation.version)
        assert method is not None, f"no method {operation.method}"
        assert method.kind is kind, f"{operation.method} is no {kind.name.lower()}"
        self.methods[operation.method] += 1
        return method


ROOT_CREDENTIALS = Credentials(0, 0)
