"""Servers that start where they must not: in a copy of the directory, or with groups that blocks ignore."""

from qunfs.admin.server_groups import _has_run
from qunfs.cluster.origin import _are_related, _directories_in_use, _is_source
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns

COPIES = "docs/guides/deploying.md, moving the directory"
ORIGIN = "tests/cluster/test_origin.py"
GROUPS = "docs/reference/configuration.md, block servers"
FIRST_START = "tests/cluster/test_levels.py::test_only_a_cluster_that_has_run_starts_with_replicated_contents"


@mutant("a copy is refused", COPIES, f"{ORIGIN}::test_a_copy_is_refused_and_so_is_its_copy")
def a_copy_passes_for_the_original() -> None:
    """A trial in a copy changes the original."""
    returns(_is_source, False)


@mutant(
    "only the same cluster is an original",
    COPIES,
    f"{ORIGIN}::test_a_move_to_another_disk_works_even_if_the_old_path_is_reused",
)
def any_cluster_passes_for_the_original() -> None:
    """A moved cluster is locked out by a new one at its old path."""
    returns(_are_related, True)


@mutant(
    "a moved original is found", COPIES, f"{ORIGIN}::test_a_running_cluster_gets_a_record_and_is_found_after_a_move"
)
def a_moved_original_is_missed() -> None:
    """A copy is accepted while the original runs under another name."""
    returns(_directories_in_use, ())


@mutant("an existing cluster with groups starts", GROUPS, FIRST_START)
def every_cluster_with_groups_is_new() -> None:
    """The data of an earlier release no longer opens."""
    returns(_has_run, False)
