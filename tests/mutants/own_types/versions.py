"""Mutants of the rules by which the code of a user-defined type changes."""

from types import SimpleNamespace

from qunfs.admin.health import replicas
from qunfs.api import client
from qunfs.api.own_types import execution, installed, object_type
from qunfs.host import reloading
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.quorum import ThresholdQuorums
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

RULE = "qunfs/api/own_types/installed.py"
TESTS = "tests/api/own_types/test_versions.py::test_"
ERRORS = f"{TESTS}errors_do_not_differ_by_their_line"


@mutant("a version is no protocol", RULE, f"{TESTS}a_declared_version_is_neither_a_protocol_nor_a_hash")
def declared_versions_travel_as_they_are() -> None:
    """Version 1 is taken for the first protocol, and so for every later one."""
    replace(object_type._encoded, lambda version: version)


@mutant("a reload drops old methods", RULE, f"{TESTS}new_code_serves_the_callers_that_it_names_and_no_others")
def a_reload_keeps_old_methods() -> None:
    """Code that the operator has replaced goes on serving its callers."""
    replace(Registry.use_own_types, lambda self, other: self._methods.update(other._methods))


@mutant("a reload is atomic", RULE, f"{TESTS}a_file_that_fails_leaves_the_old_code_of_all_types")
def a_failed_reload_drops_the_old_code() -> None:
    """A mistake in one file takes all types from a server."""

    def around(real, registry, *args):
        registry.use_own_types(Registry())
        return real(registry, *args)

    wrap(installed.register_all, around)


@mutant(
    "only the operator loads code",
    RULE,
    f"{TESTS}only_the_operators_order_loads_code_and_a_failure_stops_it",
    quick=False,
)
def a_reload_of_cluster_toml_loads_code() -> None:
    """Whoever can cause a reload of cluster.toml decides when a server changes its code."""

    def around(real, cluster, server, *rest):
        reloading.reload_types(cluster, server)
        return real(cluster, server, *rest)

    wrap(reloading.order, around)


@mutant("programs install no older type", RULE, f"{TESTS}an_outdated_program_installs_nothing", quick=False)
def outdated_programs_install_their_file() -> None:
    """Starting an old program undoes a fix on all servers."""
    returns(installed._refuse_older, None)


@mutant(
    "a file is tried first", RULE, f"{TESTS}no_replica_is_told_to_load_a_file_that_would_hang_or_kill_it", quick=False
)
def replicas_load_untried_files() -> None:
    """A reload takes down a replica."""
    returns(installed._try_loading, 0)


@mutant("a liar cannot hide two codes", RULE, f"{TESTS}a_client_notices_two_codes_although_one_has_accepted_its_commit")
def clients_ask_for_a_version_that_one_server_names() -> None:
    """A liar invents an old version, so that a call on two codes never ends."""
    wrap(
        ThresholdQuorums.exceeds_malevolent,
        lambda real, self, mask: mask == 1 << 5 or real(self, mask),
        inside=client.Client._disagree,
    )


@mutant("declared types name no line", RULE, ERRORS)
def errors_of_declared_types_have_lines() -> None:
    """An added comment makes replicas disagree."""
    wrap(
        execution._describe_error,
        lambda real, error, kind: real(error, SimpleNamespace(file=kind.file, version=0, file_hash=0)),
    )


@mutant("a line is no disagreement", RULE, ERRORS)
def clients_compare_the_lines_of_errors() -> None:
    """A slow call fails as not deterministic while a type goes from a hash to a version."""
    replace(client._without_line, lambda answer: answer)


@mutant("two codes end a call", RULE, f"{TESTS}a_client_notices_two_codes_although_one_has_accepted_its_commit")
def clients_compare_only_the_newest_versions() -> None:
    """A commit that half of the replicas accept is repeated for ever, and keeps its object busy."""

    async def around(real, self, trial, at=b""):
        return not at and await real(self, trial)

    wrap(client.Client._disagree, around)


@mutant(
    "a quorum sets the type", RULE, "tests/admin/health/test_stop_safety.py::test_a_server_needs_the_types_of_a_quorum"
)
def few_servers_decide_which_type_is_missing() -> None:
    """An installation that has reached two servers makes the other four faulty."""
    replace(
        ThresholdQuorums.contains_quorum, lambda self, mask: self.exceeds_malevolent(mask), inside=replicas.usable_types
    )
