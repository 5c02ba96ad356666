"""Broken root squash, and a broken ``qunfs client set``."""

from dataclasses import replace as changed

from qunfs.client.driver.holder import LeaseHoldingClient
from qunfs.cluster import config_updates
from qunfs.cluster.model import Client
from qunfs.fuse_client.callers import NonRootRequestRunner
from qunfs.fuse_client.dentry_cache import DentryTracker
from qunfs.nfs.id_mapping import IdMapping
from qunfs.protocol.client import state_machine
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

MAPPING = "qunfs/nfs/id_mapping.py"
CALLERS = "fuse_client/callers.py"
UPDATES = "qunfs/cluster/config_updates.py"
MAPPED = "tests/nfs/test_id_mapping.py::test_only_a_forbidden_0_becomes_anonymous"
CHECKS = "tests/fuse_client/test_squashed_root.py"
NARROWED = "tests/client/driver/test_changed_rights.py::test_"
SET = "tests/cli/test_client.py"


@mutant("group 0 is squashed too", MAPPING, MAPPED)
def squash_keeps_group_0() -> None:
    """Then the replicas refuse all of root's requests."""
    wrap(IdMapping.mapped, lambda real, self, who: real(self, who)._replace(gid=who.gid))


@mutant("root never silently becomes a real user", MAPPING, MAPPED)
def root_becomes_the_lowest_uid() -> None:
    """Then root's programs act as the only user of a laptop."""
    wrap(IdMapping.mapped, lambda real, self, who: real(self, who._replace(uid=who.uid or self.allowed()[0].start)))


@mutant("a confined client is root in its volume", MAPPING, MAPPED)
def root_of_a_volume_is_squashed() -> None:
    """Then a team cannot manage its own volume."""
    allowed_ids = Client.allowed_ids.func
    wrap(allowed_ids, lambda real, self: real(self if self.may_act_for_root else changed(self, squash="root")))


@mutant(
    "the mount checks a squashed root",
    CALLERS,
    f"{CHECKS}::test_root_passes_only_where_an_allowed_anonymous_user_would",
)
def squashed_root_reads_caches() -> None:
    """Then root gets whatever the mount can answer without the replicas."""
    replace(NonRootRequestRunner.run_squashed, lambda _, body, arguments, context, _needs: body(*arguments, context))


@mutant(
    "no name is cached beside a squashed root",
    "fuse_client/dentry_cache.py",
    f"{CHECKS}::test_the_kernel_caches_names_only_while_root_is_allowed",
)
def squashed_root_finds_cached_names() -> None:
    """Then root passes a closed directory by the names that its owner has left in the kernel."""
    returns(IdMapping.squashes_root, False, inside=DentryTracker.keep)


@mutant(
    "a refused subdirectory stays refused",
    CALLERS,
    f"{CHECKS}::test_root_gets_no_further_than_a_known_subdirectory_but_its_owner_does",
)
def squashed_root_enters_known_subdirectories() -> None:
    """Then root reads what lies two levels below a closed directory."""
    returns(NonRootRequestRunner.refuse_if_barred, None)


@mutant(
    "no retry as anonymous",
    CALLERS,
    f"{CHECKS}::test_a_refused_user_with_a_capability_is_not_retried_as_anonymous",
    quick=False,
)
def capable_user_is_retried_as_anonymous() -> None:
    """Then a user with a capability acts as the anonymous user."""
    returns(IdMapping.squashes_root, False)


@mutant(
    "a changed client keeps its index",
    UPDATES,
    f"{SET}::test_set_changes_only_what_it_is_given_and_widens_without_asking",
)
def set_changes_the_index() -> None:
    """Then the client's mounts stop, and it loses its leases and the account of its quota."""

    def renumbered(real, cluster, clients):
        return real(cluster, clients=tuple(changed(one, index=one.index + len(clients)) for one in clients))

    wrap(config_updates.commit, renumbered, inside=config_updates.set_client)


@mutant("an admin client remains", UPDATES, f"{SET}::test_set_leaves_an_admin_and_no_client_without_users")
def set_demotes_the_last_admin() -> None:
    """Then no client can run upkeep or propose a change."""
    replace(config_updates.changed_client, lambda cluster, name, **changes: changed(cluster.client(name), **changes))


@mutant(
    "old descriptors lose forbidden groups",
    "qunfs/client/driver/holder.py",
    f"{NARROWED}an_allowed_user_goes_on",
    quick=False,
)
def old_credentials_keep_their_groups() -> None:
    """Then an allowed user's open files and locks fail once the client is narrowed."""
    returns(LeaseHoldingClient._drop_forbidden_groups, None)


@mutant(
    "new rights end old admissions",
    "qunfs/client/driver/client.py",
    f"{NARROWED}no_change_is_queued_for_a_lost_user",
    quick=False,
)
def old_credentials_stay_admitted() -> None:
    """Then a mount acknowledges changes that the replicas will refuse."""
    returns(state_machine.Client.rights_changed, None)
