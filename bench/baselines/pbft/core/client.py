"""The PBFT client's state machine, without I/O or a clock.  It turns operations into requests and replies into answers.

It has the methods that ``QuClient`` calls on a protocol client, so the same driver serves Q/U
and PBFT.  Operations submitted while others are in flight are collected into a bundle until the next ``tick``.  The
driver calls ``tick`` as soon as all runnable tasks have run.
"""

from collections import Counter, deque
from collections.abc import Sequence
from typing import Any, Final

from qunfs.bench.baselines.pbft.core.macs import ClientMacs, digest_of, request_digest
from qunfs.bench.baselines.pbft.core.messages import (
    ALL_REPLY,
    DIGEST,
    TENTATIVE,
    TYPE_DESCRIPTION,
    Reply,
    pack_bundle,
    pack_describe,
    pack_read,
    pack_request,
    parse_description_untrusted,
    parse_reply_untrusted,
    parse_results_untrusted,
    short_body_bytes,
)
from qunfs.bench.baselines.pbft.core.tuning import DEFAULT_TUNING, PRIMARY, Tuning, replicas_for
from qunfs.protocol.client.state_machine import Completion, Output
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.model.evidence import Finding
from qunfs.protocol.model.messages import StatusReply
from qunfs.protocol.model.operation import NO_SESSION, SESSION_BYTES, Code, Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL, version_in

TIMEOUT_S: Final = 1.0
"""Initial timeout after which a request is resent to all replicas.  It doubles with each retry."""
GIVE_UP_S: Final = 30.0
"""Timeout after which an unanswered request fails.  Without a view change, a reply might never come."""
NAME_BYTES: Final = 6
"""Length of the session ID prefix that identifies the client process.  The rest is an object ID or a serial number."""


class PrimaryFailed(QunfsError):
    """Raised when the primary is unreachable or has stopped ordering requests."""


class _Submission:
    """One caller's pending submission: a single update or a list of queries."""

    __slots__ = ("began", "home", "operations", "ticket")

    def __init__(self, ticket: int, operations: list[Operation], home: int, began: float) -> None:
        self.ticket: Final = ticket
        self.operations: Final = operations
        self.home: Final = home
        """ID of the object whose duplicate-request cache tracks this update (``Call.home``), or 0 for queries."""
        self.began: Final = began


class _PendingRequest:
    """Operations that were sent in one request, and the replies received for them so far."""

    __slots__ = (
        "committed_votes",
        "data",
        "due",
        "is_read",
        "number",
        "sent_at",
        "short_bytes_max",
        "submissions",
        "timeout_s",
        "vector",
        "votes",
        "whole",
    )

    def __init__(
        self,
        number: int,
        submissions: list[_Submission],
        data: bytes,
        vector: bytes,
        is_read: bool,
        short_bytes_max: int,
        now: float,
    ) -> None:
        self.number: Final = number
        self.submissions: Final = submissions
        self.data: Final = data
        self.vector: Final = vector
        self.is_read: Final = is_read
        self.short_bytes_max: Final = short_bytes_max
        """Maximum length of a reply body that every replica sends in full.  Longer ones may arrive as a digest."""
        self.sent_at: Final = now
        self.timeout_s = TIMEOUT_S
        self.due = now + TIMEOUT_S
        self.votes: dict[bytes, int] = {}
        """Map from each reply body, or the digest of a long one, to a bitmap of the replicas that sent it."""
        self.committed_votes: dict[bytes, int] = {}
        """The same map as ``votes``, but counting only replies that replicas sent after the batch had committed."""
        self.whole: dict[bytes, bytes] = {}
        """Long reply bodies that were received in full, by digest."""


class PbftClient:
    """The PBFT protocol state of one client process.

    ``name`` is random, and distinguishes processes that use the same client identity.  ``first_number`` is also random,
    so that replies to another process with the same key are not mistaken for replies to this one.
    """

    def __init__(
        self,
        client: int,
        name: bytes,
        first_number: int,
        faults: int,
        macs: ClientMacs,
        tuning: Tuning = DEFAULT_TUNING,
    ) -> None:
        assert len(name) == NAME_BYTES
        self.wall_ns = 0
        self.outgoing: list[tuple[int, bytes]] = []
        self.completions: list[Completion] = []
        self.counters: Counter[str] = Counter()
        self.rpc: Final = self
        """Alias of ``self``, because ``QuClient`` reads counters and unreachable servers from ``client.rpc``."""
        self._client = client
        self._name = name
        self._faults = faults
        self._all = range(replicas_for(faults))
        self._quorum = 2 * faults + 1
        self._macs = macs
        self._tuning = tuning
        self._ticket = 0
        self._number = first_number
        self._sequence = 0
        self._submissions: dict[int, _Submission] = {}
        self._session_queues: dict[int, deque[_Submission]] = {}
        """Pending updates, queued by ``Call.home`` object.  Only a queue's first may be in flight (section 4.1)."""
        self._updates: list[_Submission] = []
        """Updates that are waiting to be sent together in the next request (bundle)."""
        self._queries: list[_Submission] = []
        self._bundles: dict[int, _PendingRequest] = {}
        self._status_requests: dict[int, int] = {}
        self._connected: set[int] = set()
        self._failure = ""
        """The reason why the primary is considered permanently failed, or "" if it is not."""
        self._due: float | None = None

    # ---- methods that QuClient calls

    def submit_update(self, call: Call, now: float) -> int:
        """Start an update, and return a ticket number.  The ``Completion`` with that ticket will carry the answer."""
        self._sequence += 1
        session = self._name + call.home.to_bytes(SESSION_BYTES - NAME_BYTES, "big")
        operation = self._operation(call, self.wall_ns, call.home, session, self._sequence)
        submission = self._begin([operation], call.home, now)
        queue = self._session_queues.get(call.home)
        if queue is not None:
            queue.append(submission)
        else:
            self._session_queues[call.home] = deque((submission,))
            self._send_soon(self._updates, submission, now)
        return submission.ticket

    def submit_query(self, calls: Sequence[Call], now: float) -> int:
        """Start queries, and return a ticket number.  Its ``Completion`` will carry one Answer per call, in order."""
        submission = self._begin([self._operation(call, 0, 0, NO_SESSION, 0) for call in calls], 0, now)
        self._send_soon(self._queries, submission, now)
        return submission.ticket

    def submit_question(self, server: int, question: object, now: float) -> int:  # noqa: ARG002 - driver interface
        """Request one replica's status, and return a ticket number.  Its ``Completion`` will carry a StatusReply."""
        self._ticket += 1
        self._status_requests[self._ticket] = server
        self.outgoing.append((server, pack_describe(self._ticket)))
        return self._ticket

    def take_output(self) -> Output:
        """Return and clear the outgoing messages and the completions produced since the last call."""
        output = self.outgoing, self.completions
        self.outgoing = []
        self.completions = []
        return output

    def cancel(self, ticket: int, now: float) -> None:  # noqa: ARG002 - driver interface
        """Stop waiting for an operation; an update may still take effect."""
        self._status_requests.pop(ticket, None)
        submission = self._submissions.pop(ticket, None)
        if submission is None:
            return
        if submission in self._updates:
            self._updates.remove(submission)
            self._leave(submission)
        elif submission in self._queries:
            self._queries.remove(submission)
        elif submission.home and self._session_queues[submission.home][0] is not submission:
            self._session_queues[submission.home].remove(submission)

    def connected(self, server: int, now: float) -> None:  # noqa: ARG002 - driver interface
        """Record that a replica is connected."""
        self._connected.add(server)

    def disconnected(self, server: int, now: float) -> None:  # noqa: ARG002 - driver interface
        """Record that a replica has disconnected.  If it is the primary, fail all current and future operations."""
        self._connected.discard(server)
        if server == PRIMARY:
            self._fail("the connection to it is lost")

    def malformed(self, server: int, why: str) -> None:  # noqa: ARG002 - driver interface
        """Count a malformed reply from a replica."""
        self.counters["malformed_replies"] += 1

    def findings(self) -> list[Finding]:
        """Return an empty list, because this client collects no evidence of faulty replicas."""
        return []

    def silent(self, now: float) -> list[int]:  # noqa: ARG002 - driver interface
        """Return the indexes of the replicas that are not connected."""
        return [server for server in self._all if server not in self._connected]

    def overdue(self, since: float) -> list[float]:
        """Return the start times of the pending operations that started at or before ``since``."""
        return [submission.began for submission in self._submissions.values() if submission.began <= since]

    def next_tick(self) -> float | None:
        """Return the time at which :meth:`tick` should next be called, or None."""
        return self._due

    def tick(self, now: float) -> None:
        """Send the queued operations, several per request, and retry or fail requests that have timed out."""
        self._send_bundles(now)
        for bundle in [bundle for bundle in self._bundles.values() if bundle.due <= now]:
            if not bundle.is_read and now - bundle.sent_at >= GIVE_UP_S:
                self._fail(f"a request was not executed within {GIVE_UP_S:.0f} s")
                break
            if bundle.is_read:
                self._order_reads(bundle, now)
            else:
                self._send_again(bundle, now)
        self._due = min([bundle.due for bundle in self._bundles.values()], default=None)

    def receive(self, server: int, payload: bytes, now: float) -> None:
        """Handle a message from a replica.  Raises MalformedMessage, on which the driver closes the connection."""
        if payload[:1] == _DESCRIPTION:
            ticket, values = parse_description_untrusted(payload)
            if self._status_requests.get(ticket) == server:
                del self._status_requests[ticket]
                self.completions.append(Completion(ticket, StatusReply(values), None))
            return
        reply = parse_reply_untrusted(payload)
        bundle = self._bundles.get(reply.number)
        if bundle is not None:
            self._count(bundle, 1 << server, reply, now)

    # ---- sending

    def _operation(self, call: Call, client_time: int, home: int, session: bytes, sequence: int) -> Operation:
        objects = call.objects if len(call.objects) == 1 else tuple(sorted(call.objects))
        ids, types = zip(*objects, strict=True)
        version = version_in(PROTOCOL, call.version)
        return Operation(
            ids, types, call.method, version, call.argument, call.credentials, client_time, home, session, sequence
        )

    def _begin(self, operations: list[Operation], home: int, now: float) -> _Submission:
        self._ticket += 1
        submission = self._submissions[self._ticket] = _Submission(self._ticket, operations, home, now)
        self.counters["operations"] += 1
        return submission

    def _send_soon(self, waiting: list[_Submission], submission: _Submission, now: float) -> None:
        """Send an operation at once if no other is pending, or else at the next tick, bundled with any others."""
        waiting.append(submission)
        if self._failure:
            self._fail(self._failure)
        elif len(self._submissions) == 1:
            self._send_bundles(now)
        else:
            self._due = 0.0

    def _send_bundles(self, now: float) -> None:
        most = self._tuning.bundle_operations_max
        while self._updates:
            submissions = self._updates[:most]
            self._updates = self._updates[most:]
            self._send_request(submissions, [submission.operations[0].wire for submission in submissions], now)
        while self._queries:
            reads = self._queries[:most]
            self._queries = self._queries[most:]
            self._send_read(reads, now)

    def _send_request(self, submissions: list[_Submission], operations: list[bytes], now: float) -> None:
        """Send operations as one request: to the primary, or to all replicas if it is long (TOCS 2002, section 5.1)."""
        self._number += 1
        data = pack_bundle(self._number, operations)
        vector = self._macs.vector(request_digest(self._client, data))
        self._await(submissions, data, vector, False, len(operations), now)
        payload = pack_request(self._replier(), vector, data)
        if len(data) > self._tuning.inline_bytes_max:
            self.outgoing += [(server, payload) for server in self._all]
            self.counters["requests"] += len(self._all)
        else:
            self.outgoing.append((PRIMARY, payload))
            self.counters["requests"] += 1
        self.counters["bundles"] += 1
        self.counters["round_trips"] += len(operations)

    def _send_read(self, submissions: list[_Submission], now: float) -> None:
        self._number += 1
        operations = [operation.wire for submission in submissions for operation in submission.operations]
        data = pack_bundle(self._number, operations)
        self._await(submissions, data, b"", True, len(operations), now)
        payload = pack_read(self._replier(), self._number, data)
        self.outgoing += [(server, payload) for server in self._all]
        self.counters["reads"] += 1
        self.counters["requests"] += len(self._all)
        self.counters["round_trips"] += len(submissions)

    def _await(
        self, submissions: list[_Submission], data: bytes, vector: bytes, is_read: bool, count: int, now: float
    ) -> None:
        """Register the request that is being sent as awaiting replies, and start its retransmission timer."""
        short_bytes_max = short_body_bytes(self._tuning, count)
        bundle = _PendingRequest(self._number, submissions, data, vector, is_read, short_bytes_max, now)
        self._bundles[bundle.number] = bundle
        if self._due is None or bundle.due < self._due:
            self._due = bundle.due

    def _replier(self) -> int:
        """Return the replica that should send long results in full, not as a digest.  It changes with each request."""
        return self._number % len(self._all)

    def _send_again(self, bundle: _PendingRequest, now: float) -> None:
        bundle.timeout_s *= 2
        bundle.due = now + bundle.timeout_s
        payload = pack_request(ALL_REPLY, bundle.vector, bundle.data)
        self.outgoing += [(server, payload) for server in self._all]
        self.counters["requests"] += len(self._all)
        self.counters["retries"] += 1

    def _order_reads(self, bundle: _PendingRequest, now: float) -> None:
        """Resubmit a read-only request for ordering like an update, because too few replies matched (section 5.1)."""
        del self._bundles[bundle.number]
        operations: list[bytes] = []
        for operation in [operation for submission in bundle.submissions for operation in submission.operations]:
            self._sequence += 1
            session = self._name + (_NO_OBJECT + self._sequence).to_bytes(SESSION_BYTES - NAME_BYTES, "big")
            call = (operation.objects, operation.types, operation.method, operation.version, operation.argument)
            operations.append(Operation(*call, operation.credentials, 0, 0, session, self._sequence).wire)
        self.counters["reads_ordered"] += 1
        self._send_request(bundle.submissions, operations, now)

    # ---- replies

    def _count(self, bundle: _PendingRequest, bit: int, reply: Reply, now: float) -> None:
        """Tally a reply, and complete its request on 2f+1 matching replies, or on f+1 that were sent after commit.

        Read-only requests always need 2f+1.  Resubmit one for ordering as soon as that has become impossible.
        """
        flags, _, body = reply
        # A long result counts under its digest, whether a replica has sent the digest or the whole result.
        if flags & DIGEST:
            key = body + _OF_LONG
        elif len(body) > bundle.short_bytes_max:
            key = digest_of(body) + _OF_LONG
            bundle.whole[key] = body
        else:
            key = body
        votes = bundle.votes[key] = bundle.votes.get(key, 0) | bit
        enough = votes.bit_count() >= self._quorum
        if not enough and not flags & TENTATIVE and not bundle.is_read:
            committed_votes = bundle.committed_votes[key] = bundle.committed_votes.get(key, 0) | bit
            enough = committed_votes.bit_count() > self._faults
        if enough:
            whole = bundle.whole.get(key) if key.endswith(_OF_LONG) else body
            if whole is not None:
                self._complete(bundle, whole, now)
        elif bundle.is_read and len(bundle.votes) > 1:
            heard = 0
            for seen in bundle.votes.values():
                heard |= seen
            best = max(seen.bit_count() for seen in bundle.votes.values())
            outstanding = len(self._all) - heard.bit_count()
            if best + outstanding < self._quorum:
                self._order_reads(bundle, now)

    def _complete(self, bundle: _PendingRequest, body: bytes, now: float) -> None:
        del self._bundles[bundle.number]
        results = parse_results_untrusted(body, sum([len(submission.operations) for submission in bundle.submissions]))
        at = 0
        for submission in bundle.submissions:
            mine = results[at : at + len(submission.operations)]
            at += len(mine)
            self._finish(submission, mine, now)

    def _finish(self, submission: _Submission, results: list[tuple[int, bytes]], now: float) -> None:
        if self._submissions.pop(submission.ticket, None) is not None:
            error = next((_refusal(code) for code, _ in results if code not in _ANSWERS), None)
            answer: Any = results[0][1] if submission.home else [Answer(answer) for _, answer in results]
            self.completions.append(Completion(submission.ticket, answer, error))
        self._leave(submission, now)

    def _leave(self, submission: _Submission, now: float | None = None) -> None:
        """Remove a finished or cancelled update from its object's queue, and let the next update in it be sent."""
        queue = self._session_queues.get(submission.home)
        if queue is None or queue[0] is not submission:
            return
        queue.popleft()
        if not queue:
            del self._session_queues[submission.home]
        elif now is None:
            self._updates.append(queue[0])
            self._due = 0.0
        else:
            self._send_soon(self._updates, queue[0], now)

    def _fail(self, why: str) -> None:
        """Fail all pending operations with PrimaryFailed.  Without view changes, no replica can replace the primary."""
        self._failure = why
        for ticket in self._submissions:
            text = f"the primary, server {PRIMARY}, has failed ({why}): this baseline has no view change; start again"
            self.completions.append(Completion(ticket, None, PrimaryFailed(text)))
        self._submissions.clear()
        self._session_queues.clear()
        self._bundles.clear()
        self._updates = []
        self._queries = []
        self._due = None


_DESCRIPTION: Final = bytes((TYPE_DESCRIPTION,))
_OF_LONG: Final = b" of a long result"
"""Suffix that marks a key of ``votes`` as the digest of a long reply body, as opposed to a short body itself."""
_NO_OBJECT: Final = 1 << 64
"""Offset for the session numbers of reads that are resubmitted for ordering.

Updates use an object ID as their session number, and the offset keeps these numbers above all object IDs.
"""
_ANSWERS: Final = (int(Code.OK), int(Code.FAILED))


def _refusal(code: int) -> OperationRefused:
    return OperationRefused(f"the replicas refused the operation: {code}")
