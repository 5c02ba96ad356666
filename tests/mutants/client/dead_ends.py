"""Broken ways to end an operation that cannot finish, and to say why one waits."""

from contextlib import suppress

from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.maintenance.scan import lagging
from qunfs.protocol.client import loss_check, query_rule, update
from qunfs.protocol.client.update_round import UpdateRound
from qunfs.protocol.model.errors import OutcomeUnknown
from tests.mutants.client._patches import always, leaves_unchanged, replace_on_quorums
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

LOSSES = "docs/internals/protocol.md, repairs that cannot succeed"
ROUNDS = "qunfs/protocol/client/update_round.py"
DRIVER = "qunfs/client/driver/base.py"
KEYS = "tests/client/driver/test_refused_keys.py"
TESTS = "tests/protocol/client/test_dead_ends.py"
SEVERAL = f"{TESTS}::test_updates_of_several_objects_end_too"
LIAR = f"{TESTS}::test_a_liar_and_a_server_that_lags_are_no_loss"
RIVALS = f"{TESTS}::test_others_are_blamed_only_for_records_that_a_correct_server_shows"


@mutant("a COPY that no quorum accepts ends the repair", LOSSES, SEVERAL)
def hopeless_copies_go_on() -> None:
    """The client repairs for ever."""
    replace_on_quorums("blocks_quorums", lambda quorums, mask: False, inside=loss_check.shows_loss)


@mutant("a source without holders ends the repair", LOSSES, SEVERAL)
def lost_sources_are_copied() -> None:
    """Servers try for ever to fetch the version."""
    always("exceeds_malevolent", inside=loss_check.shows_loss)


@mutant("a loss that allows no step ends the repair", LOSSES, SEVERAL)
def stuck_for_ever() -> None:
    """The client reads for ever."""
    wrap(loss_check.shows_loss, lambda real, quorums, known, copy, shown: copy and real(quorums, known, copy, shown))


@mutant("only a new read proves a loss", LOSSES, f"{TESTS}::test_histories_of_different_times_in_the_cache_are_no_loss")
def the_cache_proves_a_loss() -> None:
    """Contention makes a correct client fail."""
    wrap(loss_check.shows_loss, lambda real, quorums, known, copy, _shown: real(quorums, known, copy, known))


@mutant("b+1 bases show what is established", LOSSES, LIAR)
def one_base_is_enough() -> None:
    """A liar makes a correct client fail."""
    replace(loss_check.newest_reached, lambda quorums, versions: max(versions.values()))


@mutant("a repairable set shows a loss", LOSSES, LIAR)
def a_few_show_a_loss() -> None:
    """A liar and a server that lags make a correct client fail."""
    replace_on_quorums("contains_repairable", lambda quorums, mask: quorums.exceeds_faulty(mask), loss_check.is_lost)


@mutant(
    "servers without the method are recorded", ROUNDS, f"{TESTS}::test_a_method_that_leaves_no_quorum_gives_an_error"
)
def lacking_methods_go_unnoticed() -> None:
    """The error does not name its cause."""
    returns(UpdateRound.without_method, 0)


@mutant(
    "refusals count only if they leave no quorum",
    "qunfs/protocol/client/update.py",
    f"{TESTS}::test_more_than_t_servers_may_lack_a_method_if_the_others_are_a_quorum",
)
def t_plus_one_refusals_are_enough() -> None:
    """A call fails while a type is changed server by server."""
    for caller in (update._raise_refusals, query_rule.agreement):
        replace_on_quorums("blocks_quorums", lambda quorums, mask: quorums.exceeds_faulty(mask), caller)


@mutant("a rival is seen at b+1 servers", ROUNDS, RIVALS)
def one_server_shows_a_rival() -> None:
    """A liar has other clients blamed."""
    replace_on_quorums("exceeds_malevolent", lambda quorums, mask: mask != 0, inside=UpdateRound.is_overtaken)


@mutant("a rival is seen, not inferred", ROUNDS, RIVALS)
def refusals_show_a_rival() -> None:
    """Other clients are blamed for this client's own records."""
    replace(UpdateRound.is_overtaken, lambda self, client: self.meets_others())


@mutant("refused keys end the wait", DRIVER, f"{KEYS}::test_only_refusals_that_leave_no_quorum_end_the_wait")
def removed_clients_wait() -> None:
    """A removed client waits for ever."""
    returns(ClientNetworkDriver._fail_if_refused, None)


@mutant(
    "new keys wait for the servers", DRIVER, f"{KEYS}::test_new_keys_wait_until_the_servers_have_admitted_them_once"
)
def new_keys_count_as_revoked() -> None:
    """A mount fails while its keys are rotated."""
    leaves_unchanged(ClientNetworkDriver.take_over, "_unaware")


@mutant(
    "an update in doubt settles nothing",
    "qunfs/maintenance/upkeep/reference_scan.py",
    "tests/maintenance/scan/test_lagging.py::test_an_update_that_may_be_half_done_settles_nothing",
)
def doubt_settles_an_object() -> None:
    """gc deletes the blocks of a commit that may still be established."""

    async def settle(real, core, obj: int) -> None:
        with suppress(OutcomeUnknown):
            await real(core, obj)

    wrap(lagging.settle, settle)
