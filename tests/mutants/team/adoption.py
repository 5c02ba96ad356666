"""These mutants break how a client takes cluster.toml from its servers."""

from dataclasses import replace as changed
from types import SimpleNamespace

from qunfs.admin.config_exchange import newer_files
from qunfs.admin.config_following import ConfigFollower
from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.cluster import adoption, fork_check, reload_check
from qunfs.protocol.model.quorum import ThresholdQuorums
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/cluster/adoption.py"
RULE = "tests/cluster/test_adoption.py::test_"
FOLLOWER = "tests/admin/test_config_following.py::test_"
IN_MEMORY = f"{RULE}a_client_that_must_not_or_cannot_write_adopts_in_memory[servers]"


@mutant("only a quorum elects a file", WHERE, f"{RULE}only_a_quorum_elects")
def one_correct_server_elects_a_file() -> None:
    """One operator and the liars send all clients to other servers."""
    replace(ThresholdQuorums.contains_quorum, lambda quorums, mask: quorums.exceeds_malevolent(mask), adoption.elected)


@mutant("votes name the whole file", WHERE, f"{FOLLOWER}files_that_differ_only_in_an_address_get_separate_votes")
def votes_name_the_link_of_a_file() -> None:
    """Files with different addresses share their votes."""

    def latest(real, follower, cluster, status):
        for one in status.replicas.values():
            one.file_sha256 = one.file_hash
        return real(follower, cluster, status)

    wrap(ConfigFollower.latest, latest)


@mutant(
    "only a newer file is elected", "qunfs/admin/config_exchange.py", f"{RULE}a_file_that_is_not_newer_is_not_elected"
)
def any_version_is_elected() -> None:
    """A client undoes an admin's unfinished edit, and fetches its own file again and again."""

    def from_version_0(real, status):
        return real(SimpleNamespace(replicas=status.replicas, cluster=changed(status.cluster, version=0)))

    wrap(newer_files, from_version_0)


@mutant("votes come from one list of servers", WHERE, f"{FOLLOWER}votes_are_dropped_if_the_servers_have_changed")
def votes_outlast_a_change_of_servers() -> None:
    """The votes of old and new servers add up."""

    async def update(follower, client, poll):
        status = await poll()
        follower.latest(client.cluster, status)

    replace(ConfigFollower.update, update)


@mutant("a client does not write beside a server", WHERE, IN_MEMORY)
def clients_install_files_beside_servers() -> None:
    """A server gets a file that its operator has not reviewed."""
    returns(adoption._may_belong_to_server, False)


@mutant("a file in memory is not recorded", WHERE, IN_MEMORY)
def files_in_memory_are_recorded() -> None:
    """A server in the client's directory takes its own file for a rollback."""
    wrap(adoption.adopt, lambda real, current, content: fork_check.take(real(current, content)))


@mutant("a file succeeds the one in use", WHERE, f"{RULE}a_fork_of_the_version_in_memory_is_refused")
def only_the_directory_is_compared() -> None:
    """A client that has adopted a version in memory changes to a fork of it."""
    returns(reload_check.require_successor, None, adoption.adopt)


@mutant("a refused file is fetched once", WHERE, f"{FOLLOWER}a_refused_file_is_fetched_and_logged_once")
def refused_files_are_fetched_again() -> None:
    """A client fetches, parses and logs at every poll."""

    def fetched(real, follower, *arguments):
        follower._refused = None
        return real(follower, *arguments)

    wrap(ConfigFollower._fetched, fetched)


@mutant(
    "a client never goes back to an older file",
    "qunfs/client/driver/base.py",
    "tests/client/driver/test_changed_rights.py::test_a_version_that_was_overtaken_while_it_was_read_is_refused",
    quick=False,
)
def a_slow_reload_undoes_an_adoption() -> None:
    """The watcher gives a client the version that it read before the client adopted a newer one."""
    wrap(ClientNetworkDriver.take_over, lambda real, self, new: real(self, changed(new, version=self.cluster.version)))
