"""Mutants of the rules by which salvage counts disks and chooses versions."""

from qunfs.admin import salvage
from qunfs.maintenance.dump import version_choice
from qunfs.maintenance.dump.salvage import Salvage
from qunfs.maintenance.dump.version_choice import VersionChooser
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

DISKS = "qunfs/admin/salvage.py"
CHOICE = "docs/internals/maintenance.md, choosing a version"
FEWER = "qunfs/maintenance/dump/version_choice.py"
RULES = "tests/maintenance/dump/test_version_choice.py::test_"
COMMAND = "tests/admin/test_salvage.py::test_"


@mutant("disks must have different owners", DISKS, f"{RULES}the_disks_of_one_server_count_once")
def salvage_ignores_owners() -> None:
    """Two copies of a liar's disk confirm each other."""
    wrap(VersionChooser._halves, lambda real, *given: real(*given)[1:])


@mutant("disks must come from different places", DISKS, f"{RULES}the_disks_of_one_server_count_once")
def salvage_ignores_places() -> None:
    """A liar forges the disks of the lost servers."""
    wrap(VersionChooser._halves, lambda real, *given: real(*given)[:1])


@mutant("outdated disks are not current", DISKS, f"{COMMAND}an_older_copy_is_not_current")
def salvage_takes_old_copies_for_current() -> None:
    """A salvage from backups claims to lack nothing."""
    replace(salvage.dated, lambda _, origins: [disk for disk, _ in origins])


@mutant("the disks must outlast b liars", DISKS, f"{RULES}how_many_disks_suffice")
def a_repairable_set_of_disks_suffices() -> None:
    """A salvage from three disks claims to lack nothing."""
    replace(version_choice._suffices, lambda quorums, servers: quorums.contains_repairable(servers))


@mutant("a version needs b+1 disks", CHOICE, f"{RULES}one_disk_cannot_forge_a_version")
def salvage_believes_one_disk() -> None:
    """A liar forges the newest version."""
    replace(VersionChooser._is_credible, lambda _, disks: disks != 0, inside=VersionChooser._compare)


@mutant("a removal needs b+1 disks", CHOICE, f"{RULES}one_tombstone_removes_nothing")
def salvage_believes_one_tombstone() -> None:
    """A liar removes files."""
    replace(VersionChooser._is_credible, lambda _, disks: disks != 0, inside=VersionChooser._is_removed)


@mutant("tombstones count as removals", CHOICE, f"{RULES}a_tombstone_and_a_closed_object_prove_a_removal")
def salvage_ignores_tombstones() -> None:
    """A lagging server and a liar revive a removed file."""
    returns(VersionChooser._is_removed, False)


@mutant("versions rank by their parents", CHOICE, f"{RULES}a_late_update_that_lost_does_not_displace_its_successors")
def salvage_takes_the_latest_time() -> None:
    """An update that lost displaces acknowledged ones."""
    replace(version_choice._rank, lambda record, _: record.src)


@mutant("a proven version excludes rivals", CHOICE, f"{RULES}a_proven_version_excludes_its_rival")
def salvage_merges_all_rivals() -> None:
    """An update that is known to have lost is applied."""
    returns(VersionChooser._excludes_rivals, False)


@mutant("an update stands on all objects or none", CHOICE, f"{RULES}an_update_is_taken_on_all_its_objects_or_none")
def salvage_judges_objects_alone() -> None:
    """Half an unfinished update is applied."""
    returns(VersionChooser._stands, True)


@mutant("an overtaken update needs witnesses", CHOICE, f"{RULES}an_update_has_lost_if_only_others_have_moved_on")
def overtaken_updates_always_stand() -> None:
    """An update that lost on one object is applied on the other."""
    returns(VersionChooser._may_precede, True)


@mutant("an overtaken update may stand", CHOICE, f"{RULES}an_update_stands_if_one_of_its_holders_has_moved_on")
def overtaken_updates_never_stand() -> None:
    """A file is lost once its directory has changed twice."""
    returns(VersionChooser._may_precede, False)


@mutant("all remaining rivals are applied", CHOICE, f"{COMMAND}rival_updates_are_both_applied")
def salvage_picks_one_rival() -> None:
    """An unfinished update displaces an acknowledged one."""
    wrap(Salvage.rows, lambda real, self, obj, choice: real(self, obj, choice._replace(versions=choice.versions[:1])))


@mutant("a named object is not removed", CHOICE, f"{COMMAND}a_file_that_is_still_named_survives_half_a_removal")
def salvage_removes_named_files() -> None:
    """A removal that lost on the directory still destroys the file."""
    wrap(VersionChooser.choose, lambda real, self, obj, *_: real(self, obj))


@mutant("among few disks, fewer are believed", FEWER, f"{RULES}one_of_two_disks_is_believed")
def salvage_always_needs_two_disks() -> None:
    """Two disks give back only what both have."""
    replace(VersionChooser._is_credible, VersionChooser.is_agreed)


@mutant("only disks of the last resize count", DISKS, f"{COMMAND}disks_from_before_a_resize_are_left_out")
def salvage_mixes_server_sets() -> None:
    """Retired disks bring back old versions."""
    replace(Salvage.groups, lambda _, count: [set(range(count))])


@mutant("sealed disks do not count", DISKS, f"{COMMAND}sealed_disks_do_not_outvote_the_only_current_one")
def salvage_reads_sealed_disks() -> None:
    """Two retired disks displace the last current one."""
    returns(salvage._is_retired, False)


@mutant("the servers' folders outrank a date", DISKS, f"{COMMAND}disks_of_a_cancelled_resize_are_left_out[3-4]")
def salvage_takes_the_latest_resize() -> None:
    """Two disks of a cancelled resize displace four current ones."""
    wrap(salvage._of_present_servers, lambda real, cluster, versions, disks, _: real(cluster, versions, disks, set()))
