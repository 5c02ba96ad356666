"""Every difference from a release that is allowed, with its reason.  One that no longer occurs fails the tests."""

NEVER_WORKED = "PostMark counts in an int of C, and twice as many entries as files must fit into memory"
LONGER = "51d6617 has one more field, and a tuple cannot unpack to both lengths"
ONE_MORE_TIME = "the default is written with keep_max_s, which is new; the other times are as they were"
RENAMED = "status, fromdir_wcc, todir_wcc, replaced, replaced_attributes, moved, moved_attributes"
SET = "mode, uid, gid, size, atime, mtime, wrote, store, generation"

COMMANDS = {
    "qunfs demo --files: at most 2147483647": (NEVER_WORKED, "4934f9b", "51d6617"),
    "qunfs bench postmark --files: at most 2147483647": (NEVER_WORKED, "4934f9b", "51d6617"),
    "qunfs bench contents --files: at most 2147483647": (NEVER_WORKED, "51d6617"),
}
KEYS = {}
PYTHON = {
    f"qunfs.nfs.types:RENAME3res unpacks to: was {RENAMED}, is {RENAMED}, unfit": (LONGER, "4934f9b"),
    f"qunfs.nfs.types:sattr3 unpacks to: was {SET}, is {SET}, when": (LONGER, "4934f9b"),
    **{
        f"{name}: times has another default": (ONE_MORE_TIME, "7074c879")
        for name in ("qunfs.cluster:Cluster", "qunfs.cluster:create", "qunfs:Cluster", "qunfs:create_cluster")
    },
}
SCENARIO = {}

THIRD_AND_FOURTH = ("7074c879", "9489ef97")
FIRST_FOUR = ("4934f9b", "51d6617", *THIRD_AND_FOURTH)
REMOVED = {
    "qunfs.health collects one view of the cluster, and derives all problems from it": (
        """
        qunfs.admin: block_news
        qunfs.admin.resize_status: ResizeStatus
        qunfs.admin.upgrade: Readiness
        qunfs.admin.upkeep_health: complaints
        """,
        THIRD_AND_FOURTH,
    ),
    "the benchmarks plan and plot from other data": (
        """
        qunfs.bench.report.answers: Place
        qunfs.bench.report.level_plot: plot_of
        """,
        THIRD_AND_FOURTH,
    ),
    "a step or datum of an algorithm that has been replaced, or that needs more input": (
        """
        qunfs.delegation.conflicts: guarded
        qunfs.protocol.client.flushes: Fetch
        qunfs.protocol.client.gone: require_never_run
        qunfs.protocol.client.group: may_create
        qunfs.resize.blocks: Told
        """,
        THIRD_AND_FOURTH,
    ),
    "the FUSE front end has other objects, hooks and path checks, which do not keep this state": (
        """
        qunfs.fuse_client: descriptors direct_writes range_requests unlinking
        qunfs.fuse_client.hooks: Kind forget install require_installed
        qunfs.fuse_client.kernel_names: KEPT_S MOVED_S Paths THREADS_MAX retried
        qunfs.fuse_client.kernel_pages: is_direct
        qunfs.fuse_client.lock_requests: LockHandler answer
        qunfs.fuse_client.notifications: can_expire
        qunfs.fuse_client.paths: Paths THREADS_MAX retried
        qunfs.fuse_client.places: OBJECTS_MAX PLACES_MAX Place Places
        qunfs.fuse_client.purposes: is_opening
        qunfs.fuse_client.set_id: SetIdBits
        qunfs.fuse_client.subtree: confine
        """,
        THIRD_AND_FOURTH,
    ),
    "the locks of removed files need no annex and no renewal": (
        """
        qunfs.locks.claims: BURY_AFTER_MIN_S LastingClaims RENEW_S
        qunfs.objects.annex: ANNEXED FILES_MAX IN_ANNEX KEPT_NS
        qunfs.objects.lock_names: ANNEXES annex_of
        qunfs.objects.locks: restore
        qunfs.objects.state: ANNEX_ROW
        qunfs.protocol.model.removal: remains_of
        """,
        THIRD_AND_FOURTH,
    ),
    "the file layer divides its state and its commits among other objects": (
        """
        qunfs.vfs: announcing reports taking_over
        qunfs.vfs.appending: note_append report_whole
        qunfs.vfs.locking: locking
        qunfs.vfs.losses: UNTOLD
        qunfs.vfs.roots: may_be_outdated
        """,
        THIRD_AND_FOURTH,
    ),
}
"""By reason: lines of a module and the inner names that it has lost, and the releases that may have them."""
CHANGED = {
    "the benchmarks plan and plot from other data": (
        """
        bench.comparing: Plan Plan.hurry_after_s
        bench.floor: in_turns
        qunfs.bench.comparing: Plan Plan.hurry_after_s
        qunfs.bench.harness.drawing: shares_plot
        qunfs.bench.postmark_floor: in_turns
        """,
        FIRST_FOUR,
    ),
    "a later release has another order of parameters, so pass them by name": (
        """
        fuse_client.directories: OpenDirectory
        qunfs.cli.bench.report: report
        qunfs.cli.snapshot: drop restore
        qunfs.daemons.snapshot_access: open_snapshot
        qunfs.fsck.repairing: Repairs
        qunfs.fuse_client.directories: OpenDirectory
        qunfs.nfsd.locks.manager: Request
        qunfs.protocol.limits: Limits
        qunfs.protocol.model.limits: Limits
        qunfs.protocol.replica.object_sync: Job
        qunfs.upkeep.survey: Survey
        qunfs.vfs.inodes: Inode
        """,
        FIRST_FOUR,
    ),
    "these work, but through *args or a field that is set outside __init__, which the comparison cannot see": (
        """
        fuse_client.file_io: FileIO.open
        qunfs.compat.old_io: FileIO.open ReplicatedIO.open
        qunfs.fuse_client.file_io: FileIO.open
        qunfs.fuse_client.replicated_io: ReplicatedIO.open
        qunfs.nfsd.exports: Exports.by_path Exports.given
        """,
        FIRST_FOUR,
    ),
    "the FUSE front end has other objects, hooks and path checks, which do not keep this state": (
        """
        fuse_client.files: Files.reported
        qunfs.compat.old_io: KernelCaches KernelCaches.answered KernelCaches.committed KernelCaches.followed
        qunfs.compat.old_io: KernelCaches.forget KernelCaches.is_append KernelCaches.outdated KernelCaches.waiting
        qunfs.fuse_client.ahead: Ahead.missed
        qunfs.fuse_client.append_calls: Part Part.of
        qunfs.fuse_client.cache_updates: CacheUpdates
        qunfs.fuse_client.dentries: Dentries Dentries.take
        qunfs.fuse_client.getattr: AttributeReader.places
        qunfs.fuse_client.hooks: Current.target_fh Current.target_offset
        qunfs.fuse_client.interrupts: any_signal_sets
        qunfs.fuse_client.kernel_caches: KernelCaches KernelCaches.answered KernelCaches.committed KernelCaches.followed
        qunfs.fuse_client.kernel_caches: KernelCaches.forget KernelCaches.is_append KernelCaches.outdated
        qunfs.fuse_client.kernel_caches: KernelCaches.waiting Size Size.news Size.part
        qunfs.fuse_client.kernel_names: Dentries.above Dentries.keep Dentries.looked_up Dentries.not_delegated
        qunfs.fuse_client.kernel_pages: KernelPages.drop_for KernelPages.read KernelPages.write
        qunfs.fuse_client.locks: MountLocks MountLocks.at_once
        qunfs.fuse_client.name_lookup: LastLookup.of_open LastLookup.record NameLookup NameLookup.is_absent
        qunfs.fuse_client.name_lookup: NameLookup.lookup Opener Opener.opendir Opener.readlink
        qunfs.fuse_client.namespace_updates: NamespaceUpdates NamespaceUpdates.create NamespaceUpdates.create_or_find
        qunfs.fuse_client.namespace_updates: NamespaceUpdates.entry NamespaceUpdates.link NamespaceUpdates.remove
        qunfs.fuse_client.namespace_updates: NamespaceUpdates.rename
        qunfs.fuse_client.opening: Opener Opener.open Opener.opendir Opener.readlink
        qunfs.fuse_client.operations: QunfsOperations.other_context QunfsOperations.paths QunfsOperations.use_locks
        qunfs.fuse_client.pages: Pages.names
        qunfs.fuse_client.prefetch: Ahead.confirm Ahead.missed Removals Removals.before
        qunfs.fuse_client.purposes: Purpose.CREATES
        qunfs.fuse_client.removals: Removals Removals.before
        qunfs.fuse_client.xattrs: ExtendedAttributes.setxattr
        """,
        FIRST_FOUR,
    ),
    "these take the same arguments, but are plain functions that return an awaitable or the result": (
        """
        fuse_client.namespace: NamespaceOperations.getattr NamespaceOperations.lookup
        fuse_client.operations: QunfsOperations.flush QunfsOperations.getattr QunfsOperations.getxattr
        fuse_client.operations: QunfsOperations.lookup QunfsOperations.read QunfsOperations.setxattr
        fuse_client.operations: QunfsOperations.write
        qunfs.fuse_client.name_lookup: NameLookup.from_service NameLookup.kept
        qunfs.fuse_client.namespace_updates: NamespaceUpdates.mkdir NamespaceUpdates.mknod NamespaceUpdates.rmdir
        qunfs.fuse_client.namespace_updates: NamespaceUpdates.symlink NamespaceUpdates.unlink
        qunfs.fuse_client.operations: QunfsOperations.flush QunfsOperations.getattr QunfsOperations.getxattr
        qunfs.fuse_client.operations: QunfsOperations.lookup QunfsOperations.read QunfsOperations.setxattr
        qunfs.fuse_client.operations: QunfsOperations.write
        """,
        FIRST_FOUR,
    ),
    "qunfs.health collects one view of the cluster, and derives all problems from it": (
        """
        qunfs.admin.block_status: BlockStatus.news BlockStatus.unread
        qunfs.admin.upgrade: Releases.is_unfinished
        qunfs.cli.contents_status: ContentsStatus.news ContentsStatus.unread
        """,
        FIRST_FOUR,
    ),
    "a later release has more fields, and a tuple cannot unpack to both lengths": (
        """
        qunfs.blocks.messages: Promise[:]
        qunfs.cluster.snapshots: Drop[:]
        qunfs.compat.old_lock_table: Host[:] Origin[:]
        qunfs.dump.lines: Header[:]
        qunfs.locks.claims: Claim[:] View[:]
        qunfs.nfs.types: RENAME3res[:] sattr3[:]
        qunfs.nfsd.locks.owners: Host[:] Origin[:]
        qunfs.nfsd.locks.table: Host[:] Origin[:]
        qunfs.nfsd.rpc: Peer[:] Program[:] RpcCall[:]
        qunfs.protocol.model.lease: LeaseRow[:]
        qunfs.protocol.model.messages: BeginReply[:] RecallReply[:]
        qunfs.protocol.store.call_log: Call[:]
        qunfs.snapshots.catalog: Head[:]
        qunfs.snapshots.trees: Change[:]
        """,
        FIRST_FOUR,
    ),
    "these functions define commands, whose command lines are kept": (
        """
        qunfs.cli.bench.compare: compare
        qunfs.cli.bench.counter: counter
        qunfs.cli.bench.work: work
        qunfs.cli.contents: gc
        """,
        FIRST_FOUR,
    ),
    "a step or datum of an algorithm that has been replaced, or that needs more input": (
        """
        qunfs.daemons.snapshot_access: Opened Opened[:]
        qunfs.delegation.backlog: Backlog.add Backlog.load_of
        qunfs.delegation.sender: Sender.ended
        qunfs.dump.copy: Copy.miscounted Copy.named_before_gone Copy.seen_after
        qunfs.net.connection: Owner.connections_of
        qunfs.net.handshake: HandshakeOwner.connections_of
        qunfs.protocol.client.context: ClientContext ClientContext.littered_until
        qunfs.protocol.replica.lives: Lives.own
        qunfs.protocol.store.version_tree: VersionTree.load
        qunfs.protocol.version_tree: VersionTree.load
        qunfs.snapshots.rows: Rows.count
        qunfs.snapshots.trees: Change
        """,
        FIRST_FOUR,
    ),
    "the locks of removed files need no annex and no renewal": (
        """
        qunfs.fsck.ending: end_removed
        qunfs.locks.claims: Claims.lasting Claims.question View
        qunfs.locks.locker: Locker Locker.binds_anybody
        qunfs.locks.shared: Shared Shared.bury_after_s Shared.last_access
        qunfs.objects.revocations: note_revocation
        qunfs.protocol.model.removal: make_final
        """,
        FIRST_FOUR,
    ),
    "the file layer divides its state and its commits among other objects": (
        """
        qunfs.nfsd.bases: Bases
        qunfs.nfsd.file_data: FileData.statvfs
        qunfs.vfs.files: Files.is_held Files.keeps_atimes Files.on_gone
        qunfs.vfs.gathering: Gathering.untold
        qunfs.vfs.inodes: Dentry Dentry.opener
        qunfs.vfs.interface: Contents Contents.commit Contents.prepare_write Contents.tell_loss
        qunfs.vfs.kernel: Kernel.answered Kernel.committed Kernel.followed Kernel.forget Kernel.waiting
        qunfs.vfs.layer: FileLayer FileLayer.before_unlink FileLayer.change_in_folder FileLayer.locker
        qunfs.vfs.layer: FileLayer.note_loss FileLayer.open FileLayer.statvfs
        qunfs.vfs.local: LocalContents LocalContents.commit LocalContents.prepare_write LocalContents.tell_loss
        qunfs.vfs.locking: FileLocks FileLocks.attach
        qunfs.vfs.loss_notes: LossNotes
        qunfs.vfs.losses: Losses Losses.hear Losses.note Losses.told
        qunfs.vfs.name_cache: NameCache.name_of
        qunfs.vfs.open_file: Handle Handle.caller Handle.is_direct Handle.keeps_pages Handle.thread LocalState
        qunfs.vfs.open_file: LocalState.syncing OpenFile OpenFile.at_removal OpenFile.is_loss_new OpenFile.is_paged
        qunfs.vfs.open_file: OpenFile.lose_writes OpenFile.lost OpenFile.needs_report OpenFile.syncing OpenFile.told
        qunfs.vfs.open_file: ReplicatedState ReplicatedState.halved ReplicatedState.has_lost_writes
        qunfs.vfs.open_file: ReplicatedState.paged ReplicatedState.rebases
        qunfs.vfs.outbox: Outbox Outbox.refusals
        qunfs.vfs.replicated: ReplicatedContents ReplicatedContents.commit ReplicatedContents.prepare_write
        qunfs.vfs.replicated: ReplicatedContents.space ReplicatedContents.tell_loss
        qunfs.vfs.syncing: Syncing.report
        """,
        FIRST_FOUR,
    ),
    "NFS locks go through the cluster, and admitting a host has to wait for its rpc.statd": (
        """
        qunfs.nfsd.locks.locking: ServerLocks server_locks
        qunfs.nfsd.locks.manager: LockManager LockManager.admit
        """,
        FIRST_FOUR,
    ),
}
"""Likewise for lost members and changed calls.  A class stands for its constructor, and ``[:]`` for unpacking."""


def of(release, part):
    return sorted(difference for difference, (_, *releases) in part.items() if release in releases)


def inner(release, part):
    """Return the dotted names that REMOVED or CHANGED lists for a release."""
    lines = [
        line.split(":", 1)
        for text, releases in part.values()
        if release in releases
        for line in text.strip().splitlines()
    ]
    return {f"{module.strip()}.{name}" for module, names in lines for name in names.split()}
