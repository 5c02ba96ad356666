"""These mutants break the rules for whom the servers of a resize admit, and for when clients follow."""

from dataclasses import replace as changed

from qunfs.client.driver.resize_probe import ResizeProbe
from qunfs.cluster.resize_gate import ResizeGate
from qunfs.net.tls import Peer
from qunfs.server.blocks import request_handler
from qunfs.server.blocks.service import BlockService
from qunfs.server.service import Service
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

KEYS = "docs/internals/maintenance.md, how a resize works"
STEPS = "qunfs/admin/resize.py"
TEST = "tests/maintenance/resize/test_guards.py::test_"
SEALS = f"{TEST}only_the_seal_key_seals_and_then_nobody_else_is_admitted"
OPENS = f"{TEST}only_the_open_key_opens_and_then_nothing_is_copied_any_more"


def _taken_for(key: str) -> None:
    def let_in(real, self, _peer):
        return real(self, Peer("client", getattr(self._cluster.resize, key).index))

    wrap(ResizeGate.let_in, let_in)


@mutant("2: only the seal key seals", STEPS, SEALS)
def any_call_seals() -> None:
    """A client stops the cluster."""
    _taken_for("seal")


@mutant("4: only the open key opens", STEPS, OPENS)
def any_call_opens() -> None:
    """A client draws the mounts to servers that lack most files."""
    _taken_for("open")


@mutant("2: a sealed server admits nobody else", STEPS, SEALS)
def gates_refuse_nobody() -> None:
    """Clients read from the old servers after the switch."""
    returns(ResizeGate.refusal, "")


@mutant("1: the copy ends with the opening", STEPS, OPENS)
def the_copy_key_outlasts_the_opening() -> None:
    """A late copy undoes what clients have written."""

    def callers(real, self):
        copy = self._cluster.resize.copy
        return real(self) | ({copy.index: changed(copy, rights="rw")} if self._cluster.is_new_set else {})

    wrap(ResizeGate._callers, callers)


@mutant("2: the note is read at a start", STEPS, f"{TEST}a_gate_is_as_it_was_after_a_restart")
def a_start_forgets_the_seal() -> None:
    """Old servers that restart serve clients beside the new ones."""

    def begin(real, self, cluster, server):
        for note in cluster.server_directory(server).glob("sealed-*"):
            note.unlink()
        real(self, cluster, server)

    wrap(ResizeGate.__init__, begin)


@mutant("2: a note is for one resize", STEPS, f"{TEST}the_seal_of_a_cancelled_resize_does_not_count_for_the_next")
def one_note_for_all_resizes() -> None:
    """After a cancelled resize, the next one stops the cluster for all of its copy."""
    wrap(ResizeGate._marker, lambda real, self: real(self).with_name("note"))


@mutant(
    "2: the seal ends connections",
    STEPS,
    f"{TEST}a_block_server_hangs_up_on_its_clients_before_it_answers_the_seal_key",
)
def sealed_block_servers_keep_their_clients() -> None:
    """A client stays connected to a sealed server, and so never looks for the new ones."""
    returns(BlockService._hang_up_on_others, None)


@mutant(
    "5: b+1 servers admit",
    STEPS,
    f"{TEST}a_lookout_believes_that_the_new_servers_are_open_when_more_say_so_than_can_lie",
)
def one_new_server_is_believed() -> None:
    """A liar draws a mount to servers that are not open, and a cancelled resize leaves it there."""
    replace(ResizeProbe._is_proven, lambda self: bool(self._admitting))


@mutant("only the keys carry pins", KEYS, f"{TEST}block_servers_take_the_verbs_of_a_resize_only_from_its_keys")
def any_admin_client_carries() -> None:
    """An admin client lists a snapshot as older than it is."""
    request_handler._MOVING = ()


@mutant(
    "8: an opened server waits out the terms",
    "docs/internals/leases.md, rules",
    f"{TEST}an_opened_replica_accepts_no_update_until_the_old_servers_terms_are_over",
)
def opened_servers_accept_at_once() -> None:
    """A mount repeats answers under the old servers' leases after the new ones have changed the object."""

    def admit(real, self, connection):
        self._gate.let_in(connection.peer)
        real(self, connection)

    wrap(Service._admit_during_resize, admit)
