"""Every bound of the protocol in one place, each with its reason."""

from dataclasses import dataclass

from qunfs.protocol.model.protocols import PROTOCOL


@dataclass(frozen=True, slots=True)
class Limits:
    """Bounds that all replicas and clients of a cluster share (sizes in bytes unless the name says otherwise)."""

    servers_max: int = 64
    """A server bitmap is one 64-bit word; b=5 needs 26."""

    objects_per_operation_max: int = 9
    """RENAME needs five.  A group's members have eight together, and a chain has its home besides."""

    records_per_history_max: int = 3
    """What is known to be established, what was accepted on it last, and the newest barrier: there is never more."""

    records_before_refusal_max: int = 3
    """Has no effect.  Kept for programs that set it when histories could still grow."""

    argument_bytes_max: int = 64 * 1024
    """The largest arguments are symlink targets (4 KiB) and extended attributes (64 KiB less the framing)."""

    answer_bytes_max: int = 1024 * 1024
    """A READDIRPLUS page; replicas cut pages long before."""

    groups_max: int = 1024
    """Supplementary groups in credentials; Linux allows 65,536, which nobody uses and would fill a frame."""

    frame_bytes_max: int = 4 * 1024 * 1024
    """A request with views of 26 histories under contention stays below 1 MiB; a sync chunk below 512 KiB."""

    reply_bytes_max: int = 2 * 1024 * 1024
    """A query's answers and histories together; half a frame, since the last one may go over it.  What does not fit is
    to be asked for again."""

    evidence_sets_max: int = 16
    """One object history set per object of the operation and its siblings."""

    queries_per_message_max: int = 256
    """A READDIRPLUS page asks for this many attributes at once."""

    roll_entries_max: int = 512
    """Objects listed at once: some 30 KiB, and a few milliseconds in which a replica serves nobody else."""

    rolls_per_second: float = 20.0
    """Pages of the object list that a replica serves one client, so that listing takes little of its time."""

    sync_chunk_bytes: int = 256 * 1024
    """State travels in chunks this large, so that a sync holds up no other request for long."""

    versions_kept_per_object: int = 32
    """Pruned versions stay this long: late repeats find their answer, lagging replicas sync by difference."""

    time_ahead_max: int = 1 << 32
    """Logical time grows by one per operation: an honest one stays far below the clock in microseconds plus this."""

    client_time_window_ns: int = 600 * 1_000_000_000
    """How far correct clocks may be apart; wide, since those of clients only feed mtime and ctime."""

    commit_within_s: float = 43200.0
    """Half the time for which garbage is kept: a commit whose blocks are older is refused."""

    sessions_per_client: int = 16
    """Recent duplicate-cache entries that a home object keeps per client however long they are; of short ones, more."""

    waiting_requests_max: int = 4096
    """Requests parked at a replica while object syncs run; more are refused as BUSY.  One client may hold no more
    places than remain free."""

    sync_jobs_max: int = 256
    """Object syncs under way at one replica.  One client may hold no more places than remain free."""

    staged_bytes_max: int = 16 * 1024 * 1024
    """Memory for object syncs.  A sync that needs more than it would leave free spills into the store."""

    views_tried_max: int = 128
    """Views enumerated by a client per round: all of C(6,5)=6 and C(11,9)=55, a bounded part of larger ones."""

    versions_kept_for_others: int = 1024
    """Versions kept while others fetch a large object: they get one in parts, and begin anew when it is gone."""

    waiting_bytes_max: int = 64 * 1024 * 1024
    """The bytes of all parked requests: one may be as long as a frame."""

    adoptions_per_second: float = 200.0
    """Adoptions that one client may request of a replica.  Each makes the replica ask others to vouch."""

    unused_ids_per_second: float = 1000.0
    """Questions about objects without a history for which one client gets MACs from a replica: some 2 % of its time.  A
    correct one asks for hundreds when it reads a large tree while another replica is down."""

    vain_per_second: float = 300.0
    """Fruitless requests that a client may send before it is ignored for a while.  A correct client sends that many
    only to a replica that has lost its disk, and can then use the others."""

    rest_after_s: float = 600.0
    """An object that is unchanged for so long loses its old versions: they serve slow requests, for seconds."""

    bury_after_s: float = 3600.0
    """A removed object shrinks to a tombstone after so long.  Until then it can answer an update that is repeated."""

    chores_per_second: float = 2.0
    """How often a replica can be asked to begin each chore.  ``qunfs compact`` asks three times at most."""

    protocol: int = PROTOCOL
    """A replica admits no update of a later protocol than this, and a client sends its operations in it."""


DEFAULT_LIMITS = Limits()
