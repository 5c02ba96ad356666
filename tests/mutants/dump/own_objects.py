"""Mutants of the rules by which replicas load user-defined objects."""

from qunfs.api.own_types import execution
from qunfs.objects import own_object_loading
from qunfs.protocol.replica import admission
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns

RULE = "qunfs/maintenance/dump/own_objects.py"
TESTS = "tests/maintenance/dump/test_own_objects.py::test_"


@mutant("objects need a load", RULE, f"{TESTS}only_the_superuser_creates_objects_and_only_during_a_load")
def objects_are_loaded_at_any_time() -> None:
    """An admin client gives a new object any state, in a cluster that is in use."""
    returns(own_object_loading._require_load, None)


@mutant("a load changes no complete object", RULE, f"{TESTS}a_load_changes_no_object_that_has_a_state")
def a_load_overwrites_objects() -> None:
    """A load mixes old rows into a newer state."""
    returns(own_object_loading._is_complete, False)


@mutant("methods wait for a load", RULE, f"{TESTS}a_partly_loaded_object_refuses_calls_until_the_load_is_repeated")
def methods_run_on_partly_loaded_objects() -> None:
    """A method computes with half of a state, and the load then overwrites its changes."""
    returns(own_object_loading.is_partly_loaded, False, inside=execution._run)


@mutant("objects need an order", RULE, f"{TESTS}replicas_load_objects_only_by_order")
def objects_are_loaded_without_an_order() -> None:
    """An admin client gives a new object any state, in a cluster that has no files."""
    returns(admission.lacks_order, False)
