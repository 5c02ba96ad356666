"""Broken admission: rights, credentials, client clocks and rates."""

from qunfs.protocol.replica import admission
from qunfs.protocol.replica.queries import Reader
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap
from tests.mutants.replica._arguments import Altered

ADMISSION = "qunfs/protocol/replica/admission.py"
LISTS = "qunfs/maintenance/scan/object_lists.py"
MAINTENANCE_TASKS = "qunfs/admin/compact.py"
FLOODS = "qunfs/protocol/replica/admission.py"

RULES = "tests/protocol/replica/test_admission.py"
LIST_OBJECTS = "tests/protocol/test_object_list.py"
HOSTILE = "tests/protocol/test_hostile_input.py"


@mutant("rights", ADMISSION, f"{RULES}::test_admission")
def readers_may_update() -> None:
    """A read-only client may update."""
    wrap(
        admission.refusal, lambda real, rights, operation: real(rights and Altered(rights, read_write=True), operation)
    )


@mutant("credentials are those that the cluster file grants", ADMISSION, f"{RULES}::test_admission")
def credentials_unchecked() -> None:
    """A client may act for anybody."""
    returns(admission.credentials_refusal, None)


@mutant("client time within a window", ADMISSION, f"{RULES}::test_admission")
def client_time_unchecked() -> None:
    """A client's clock may say anything."""
    returns(admission.in_time, True)


@mutant(
    "a commit comes within half the grace",
    FLOODS,
    "tests/maintenance/upkeep/test_revival.py::test_replicas_refuse_a_commit_whose_blocks_are_older_than_half_the_grace",
)
def overdue_commits_are_taken() -> None:
    """A slow writer's file names blocks that are gone."""
    returns(admission.is_overdue, False)


@mutant("repairs of readers are rate limited", ADMISSION, f"{RULES}::test_readers_may_repair_now_and_then")
def repairs_unlimited() -> None:
    """A reader may ask for any number of repairs."""
    returns(admission.RepairRate.allows, True)


@mutant("ids are for who may look everywhere", LISTS, f"{LIST_OBJECTS}::test_who_may_not_act_for_root_gets_no_ids")
def ids_for_everybody() -> None:
    """Any client may have the objects listed."""
    returns(admission.may_list, True)


@mutant("lists are rate limited", LISTS, f"{LIST_OBJECTS}::test_listing_takes_no_more_than_its_share_of_a_replica")
def lists_unlimited() -> None:
    """A client may keep replicas busy with lists."""
    returns(admission.RepairRate.allows, True, inside=Replica._list_objects)


@mutant("an update names its home and sequence", "docs/internals/protocol.md, exactly once", f"{RULES}::test_admission")
def updates_without_a_home() -> None:
    """An update that no object remembers is run."""
    returns(admission.can_be_remembered, True)


@mutant(
    "adoptions that come to nothing are few",
    FLOODS,
    f"{HOSTILE}::test_adoptions_that_nobody_vouches_for_are_few",
)
def any_number_of_questions() -> None:
    """A client that makes records up has all servers asking each other."""
    returns(admission.RepairRate.charge, None)


@mutant(
    "MACs for unused ids are few",
    FLOODS,
    f"{HOSTILE}::test_macs_of_objects_that_nobody_has_used_are_so_many_a_second",
)
def macs_for_any_id() -> None:
    """A client that makes ids up has a replica make MACs for each."""
    returns(Reader._may_have_unused, True)


@mutant(
    "who asks too much in vain is not read for a while",
    FLOODS,
    f"{HOSTILE}::test_who_floods_a_replica_in_vain_is_reported_until_it_stops",
)
def floods_are_read() -> None:
    """Reading a flood takes a replica's time even if the answers are short."""
    returns(admission.WastedWorkLimit.charge, None)


@mutant(
    "maintenance tasks are for who may write as root",
    MAINTENANCE_TASKS,
    "tests/protocol/test_maintenance_tasks.py::test_others_only_get_the_status",
)
def everybody_may_hurry() -> None:
    """Any peer may have a replica rewrite its database again and again."""
    returns(admission.may_hurry, True)
