"""These mutants break how a proposed cluster.toml reaches a server, and waits there."""

from qunfs.admin import config_exchange, waiting_files
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.cli import accept
from qunfs.cluster.file import file_hash
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.server import proposals
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

SLOTS = "server/proposals.py"
ACCEPT = "qunfs/cli/accept.py"
EXCHANGE = "qunfs/admin/config_exchange.py"
TESTS = "tests/server/test_proposals.py::test_"
ONE_SLOT = f"{TESTS}an_admin_has_one_slot_of_limited_size_and_displaces_nobody"
WHOLE_HASH = f"{TESTS}yes_needs_the_whole_hash_of_what_waits_now"
ONLY_ADMINS = f"{TESTS}only_admin_clients_may_propose"


@mutant("only an admin client may propose", SLOTS, ONLY_ADMINS)
def any_client_proposes() -> None:
    """An ordinary client gets a slot."""
    returns(proposals.is_upkeep_client, True)


@mutant("only an admin client may propose", SLOTS, ONLY_ADMINS)
def a_server_proposes() -> None:
    """A server passes for the client with its number."""
    wrap(proposals._admin, lambda real, cluster, sender: real(cluster, proposals.Peer("client", sender.index)))


@mutant("each certificate has its own slot", SLOTS, ONE_SLOT)
def admins_share_a_slot() -> None:
    """One admin displaces another's proposal."""
    wrap(proposals.slots, lambda real, *args: {one: slot.with_name("all") for one, slot in real(*args).items()})


@mutant("a proposal has a size limit", SLOTS, ONE_SLOT)
def a_proposal_has_any_size() -> None:
    """The replica stores whatever fits into a frame."""
    vars(proposals)["CONTENT_BYTES_MAX"] = 1 << 30


@mutant(
    "a replica vouches only for the file in use",
    SLOTS,
    f"{TESTS}a_proposal_waits_without_effect_and_outlives_a_restart",
)
def a_waiting_file_is_vouched_for() -> None:
    """Clients would adopt a file that no operator has seen."""

    def store(real, self, admin, content):
        real(self, admin, content)
        self._config.file_sha256 = file_hash(content)

    wrap(proposals.Proposals._store, store)


@mutant("--yes needs a hash or a file", ACCEPT, WHOLE_HASH)
def yes_needs_no_hash() -> None:
    """A script installs whatever an admin has sent."""
    wrap(accept._review, lambda real, directory, file, sha256, _yes: real(directory, file, sha256, False))


@mutant("only the file with the given hash is accepted", ACCEPT, WHOLE_HASH)
def the_hash_is_not_compared() -> None:
    """The sender swaps its proposal after the operator has seen it."""
    wrap(waiting_files.choose, lambda real, directory, _sha256, say: real(directory, None, say))


@mutant("a fetched file needs b+1 users", EXCHANGE, f"{TESTS}a_file_that_only_liars_may_use_is_not_offered")
def one_server_vouches_for_a_file() -> None:
    """A liar puts its own file before the operator."""
    returns(ClusterStatus.is_believed, True, inside=config_exchange.newer_in_use)


@mutant(
    "only a replica that reports file_sha256 gets a proposal",
    EXCHANGE,
    "tests/admin/test_config_exchange.py::test_an_earlier_release_gets_no_proposal_and_a_liar_speaks_only_for_itself",
)
def every_release_gets_proposals() -> None:
    """A replica that does not know the message closes the connection."""
    wrap(ReplicaStatus.__init__, lambda real, self, report: real(self, {"file_sha256": "unknown", **report}))
