"""Broken rules for the commands that give up a server's data, and for the advice to run them."""

from qunfs.admin import rebuild, stopped_cluster, upgrade
from qunfs.admin.health import advice, stop_safety, view
from qunfs.base.steps import Do
from qunfs.client.driver.client import QuClient
from qunfs.daemons import serve_process
from qunfs.host import deaths, lock_files, serve_options
from qunfs.protocol.client import server_incarnations
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

RULE = "docs/reference/troubleshooting.md, when a command refuses"
ADVICE = "tests/admin/health/test_advice.py"
PAIRS = f"{ADVICE}::test_two_faults_always_have_a_remedy_that_is_accepted"
LINKS = "tests/admin/health/test_problems.py"
COMMANDS = "tests/admin/test_rebuild.py"
STOPPED = "tests/admin/test_stopped_cluster.py"
EVIDENCE = "docs/internals/protocol.md, evidence"
PROOFS = "tests/admin/health/test_proofs.py"


@mutant("status advises only what will be accepted", RULE, PAIRS)
def advice_is_not_checked() -> None:
    """The advised rebuild is refused."""
    returns(advice._before_rebuilding, "")


@mutant("one of several faulty servers may be rebuilt", RULE, PAIRS)
def faulty_servers_wait_for_each_other() -> None:
    """Two faults leave no remedy."""
    returns(stop_safety._first_to_rebuild, None)


@mutant(
    "a server cannot prevent its replacement", RULE, f"{LINKS}::test_links_to_a_server_do_not_block_its_replacement"
)
def links_to_the_old_server_count() -> None:
    """An intruder keeps a server in the cluster by refusing its peers."""
    returns(stop_safety._is_only_link_to, False)


@mutant("force does not empty one server too many", RULE, f"{COMMANDS}::test_force_is_refused_beside_a_rebuild")
def force_discards_anything() -> None:
    """Neither server can be rebuilt."""
    returns(rebuild.require_may_discard, None)


@mutant("a server keeps its options", RULE, f"{COMMANDS}::test_a_dead_server_is_started_with_its_last_options")
def options_are_forgotten() -> None:
    """A rebuilt server has no metrics, or cannot listen."""
    returns(serve_options.adopt, [])


@mutant(
    "a scrub waits for the last copies",
    RULE,
    "tests/admin/health/test_advice.py::test_no_scrub_is_advised_while_the_last_copies_may_be_out_of_reach",
)
def a_scrub_is_always_advised() -> None:
    """The operator is told to remove files whose blocks are on a stopped server."""
    returns(advice._before_scrubbing, "")


@mutant(
    "a stopped cluster's files are checked before a replacement",
    RULE,
    "tests/system/operations/test_successors_stopped.py::test_a_second_server_is_not_replaced_before_the_first_has_learnt",
)
def a_stopped_cluster_is_trusted() -> None:
    """More servers are emptied than the others can rebuild."""
    returns(stopped_cluster.require_rebuildable, None)


@mutant(
    "an upgrade checks the disks first",
    "docs/guides/upgrade.md, one server at a time",
    "tests/host/test_disks.py::test_an_upgrade_stops_no_server_that_lacks_a_disk",
)
def an_upgrade_ignores_disks() -> None:
    """A server is stopped, and does not start again."""
    returns(upgrade.RollingRestart._require_disks, None)


@mutant("a stopped server's data is read", RULE, f"{STOPPED}::test_a_fault_of_another_server_forbids_it[damaged_row]")
def any_database_is_whole() -> None:
    """The last sound copies of an object are set aside."""
    wrap(stopped_cluster._read, lambda real, *args: real(*args)._replace(is_damaged=False))


@mutant("a mounted cluster has run", RULE, f"{STOPPED}::test_a_cluster_that_was_mounted_is_not_new[False]")
def servers_elsewhere_are_trusted() -> None:
    """The machine that made the cluster replaces a server without knowing anything of the others."""
    wrap(stopped_cluster._faults, lambda real, view, used, _is_new: real(view, used, not used))


@mutant("rebuild waits while a repair advances", RULE, f"{COMMANDS}::test_rebuild_waits_while_a_repair_advances")
def a_long_repair_has_failed() -> None:
    """The operator gives up a disk that was about to be repaired."""
    rebuild._ADVANCING = ("damaged_objects",)


@mutant("a salvage is the last resort", RULE, f"{COMMANDS}::test_a_salvage_is_advised_only_if_the_peers_lack_the_data")
def a_failed_repair_needs_a_salvage() -> None:
    """A cluster with five sound servers is given up."""
    wrap(rebuild._after_failed_repair, lambda real, view, server, _lacking: real(view, server, range(1, 6)))


@mutant("a repair ends no proof", EVIDENCE, f"{PROOFS}::test_only_an_empty_start_ends_evidence")
def any_incarnation_ends_a_proof() -> None:
    """A server with wrong rows counts as sound."""
    replace(server_incarnations.find_last_empty, lambda _status, confirmed: confirmed)


@mutant("a proof names its incarnation", EVIDENCE, f"{PROOFS}::test_a_client_keeps_its_evidence_until_a_rebuild")
def old_lies_are_new() -> None:
    """A rebuilt server is accused for ever."""
    replace(QuClient.incarnation_of, lambda self, finding: self.incarnations()[finding.server])


@mutant(
    "only a confirmed incarnation ends a proof",
    EVIDENCE,
    f"{PROOFS}::test_a_server_cannot_claim_a_rebuild_that_its_peers_do_not_know_of",
)
def any_claim_ends_a_proof() -> None:
    """A liar ends every proof at no cost."""
    wrap(server_incarnations.find_last_empty, lambda real, status, _confirmed: real(status, 1 << 62))


@mutant("a disk that cannot be rebuilt is kept", RULE, f"{ADVICE}::test_only_a_disk_that_can_be_rebuilt_is_given_up")
def any_disk_may_be_given_up() -> None:
    """The operator is told to give up a disk whose data the others cannot supply."""
    returns(advice._instead_of_giving_up, ())


@mutant("the only server is not rebuilt", RULE, f"{ADVICE}::test_the_only_server_is_dumped_and_not_rebuilt")
def a_rebuild_is_always_advised() -> None:
    """The operator is told to discard the only copy."""
    returns(advice._instead_of_rebuilding, ())


@mutant("up is advised only if it can start all servers", RULE, PAIRS)
def up_is_always_advised() -> None:
    """The advised command fails for another server."""
    returns(advice._instead_of_up, ())


@mutant(
    "advice that needs a quorum waits for one",
    RULE,
    f"{ADVICE}::test_no_command_that_needs_a_quorum_is_advised_without_one",
)
def advice_assumes_a_quorum() -> None:
    """The advised scrub waits for ever."""
    advice._NEED_QUORUM.clear()


@mutant("only lost operations can be accepted", RULE, f"{ADVICE}::test_a_loss_is_accepted_only_after_a_power_cut")
def any_damage_can_be_accepted() -> None:
    """The operator is told to use --accept-loss on data that cannot be read."""
    returns(view.ClusterView.may_accept_loss, True)


@mutant(
    "a confined client is sent to an admin",
    RULE,
    f"{ADVICE}::test_a_confined_client_is_advised_no_command_of_an_admin",
)
def a_confined_client_gets_all_advice() -> None:
    """The advised command is refused."""
    for action in Do:
        action.is_for_anyone = True


@mutant(
    "a replica records why it has stopped",
    RULE,
    "tests/admin/health/test_failed_starts.py::test_only_the_record_says_why_a_replica_has_stopped",
)
def the_failure_is_forgotten() -> None:
    """Status advises a start that must fail."""
    returns(serve_process._record_failure, None)


@mutant(
    "a server that keeps dying is not restarted for ever",
    "docs/reference/troubleshooting.md, a server takes no part",
    "tests/host/test_deaths.py::test_automatic_restarts_end_and_the_next_start_is_tried",
)
def restarts_never_end() -> None:
    """A replica that crashes at each start is restarted by systemd without end."""
    wrap(deaths.may_follow, lambda real, last, server, is_automatic: real(last, server, is_automatic=False))


@mutant(
    "the operator's kills never end a server's restarts",
    "docs/reference/troubleshooting.md, a server takes no part",
    "tests/host/test_deaths.py::test_a_block_server_is_restarted_however_often_the_operator_kills_it",
)
def every_signal_counts() -> None:
    """A sound block server stays down after its fifth ``kill -9``."""
    returns(deaths.fault_of, deaths.OUT_OF_MEMORY)


@mutant(
    "a lock belongs to one directory",
    "docs/guides/deploying.md, moving the directory",
    "tests/host/test_lock_files.py::test_a_copy_of_hard_links_has_no_lock",
)
def copies_share_the_lock() -> None:
    """``qunfs down`` in a backup of hard links stops the original's servers."""
    returns(lock_files._start_in, 0)


@mutant(
    "a replica without files acknowledges nothing",
    "docs/guides/recovery.md, deleted files",
    "tests/server/test_deleted_files.py::test_no_method_is_accepted_but_a_repair_is",
)
def updates_go_to_deleted_files() -> None:
    """A change that was synced is gone after the next restart."""

    def admit(real, self, *arguments):
        self.is_volatile = False
        return real(self, *arguments)

    wrap(Replica._admit, admit)
