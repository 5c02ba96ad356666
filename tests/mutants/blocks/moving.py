"""These mutants break the rules by which a resize moves blocks, pins and the catalog."""

import math

from qunfs.maintenance.mirror import change_feed
from qunfs.maintenance.resize.blocks import BlockMover
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.net.blocks.messages import BlockMetadata
from qunfs.protocol.model.change_feed_pages import ChangeLog
from qunfs.server.blocks.pins import Pins
from qunfs.server.blocks.store import BlockStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

COPYING = "qunfs/maintenance/resize/blocks.py"
SAFE = "docs/internals/maintenance.md, why it is safe"
TEST = "tests/maintenance/resize/test_blocks.py::test_"
PIN_BETWEEN = f"{TEST}a_pin_that_is_made_or_extended_between_two_passes_arrives"
DATES = f"{TEST}snapshots_keep_their_dates_and_takers_and_outlast_a_client_with_all_rights"


def _promising(change) -> None:
    """Have the mover change each promise.  ``change`` gets it with all that was told."""
    wrap(BlockMover._believed, lambda real, self, told, is_new: change(real(self, told, is_new), told.values()))


@mutant("puts are news", COPYING, f"{TEST}each_pass_brings_what_is_new_with_all_its_copies")
def puts_are_no_changes() -> None:
    """Blocks that were put after the first pass are lost."""
    returns(ChangeLog.note, None, inside=BlockStore.put)


@mutant("pins are news", COPYING, PIN_BETWEEN)
def pins_are_no_changes() -> None:
    """A snapshot that was taken after the first pass is listed, but nothing keeps its older blocks."""
    returns(ChangeLog.note, None, inside=BlockStore.pin)


@mutant(
    "one server's word is enough for a block",
    SAFE,
    f"{TEST}a_block_arrives_although_a_liar_hides_it_and_another_holder_is_down",
)
def blocks_need_more_listers_than_can_lie() -> None:
    """A liar and a slow server make the mover leave a block behind."""
    returns(BlockMover._is_sealed, False)


@mutant(
    "a doubtful block must open", COPYING, f"{TEST}blocks_that_a_liar_has_made_up_are_not_copied_and_hide_no_others"
)
def made_up_blocks_are_copied() -> None:
    """A liar fills the new disks."""
    returns(BlockMover._is_sealed, True)


@mutant("a long list is cut off", COPYING, f"{TEST}an_endless_list_is_cut_off")
def lists_of_blocks_may_be_endless() -> None:
    """A liar fills the command's disk."""
    change_feed._PAGES_FREE = math.inf


@mutant("blocks keep their owners", COPYING, f"{TEST}blocks_count_against_the_same_clients_as_before")
def moved_blocks_belong_to_the_key() -> None:
    """All quotas begin at nothing."""
    _promising(lambda promise, _: promise._replace(owner=0))


@mutant("one server changes no owner", COPYING, f"{TEST}a_liar_cannot_charge_blocks_to_another_client")
def one_server_changes_an_owner() -> None:
    """A liar uses up a client's quota."""
    wrap(BlockMover._believed, lambda real, self, told, _: real(self, told, True))


@mutant("a mark needs b+1 servers", COPYING, f"{TEST}condemned_blocks_stay_exempt_from_the_quota")
def one_server_condemns_a_block() -> None:
    """A liar takes live files off a quota."""
    _promising(lambda promise, told: promise._replace(is_condemned=any(one.is_condemned for one in told)))


@mutant("blocks keep their pins", COPYING, DATES)
def pins_stay_behind() -> None:
    """An admin client deletes all snapshots after a resize."""
    returns(Pins.carry, None)


@mutant("one server's word is enough for a pin", COPYING, f"{TEST}a_liar_can_neither_hide_a_pin_nor_shorten_it")
def the_shortest_pin_is_carried() -> None:
    """A liar ends a pin."""
    _promising(lambda promise, told: promise._replace(until_ns=min(one.until_ns for one in told)))


@mutant(
    "one server pins for keep_max at most",
    "qunfs/maintenance/resize/blocks.py",
    f"{TEST}a_liar_pins_nothing_beyond_keep_max",
)
def the_longest_pin_is_carried() -> None:
    """A liar fills the new disks for good."""
    _promising(lambda promise, told: promise._replace(until_ns=max(one.until_ns for one in told)))


@mutant("pins keep their beginning", COPYING, f"{TEST}a_drop_at_the_new_servers_goes_by_the_old_dates")
def carried_pins_begin_anew() -> None:
    """A drop of young snapshots ends the pins of the old ones."""

    def carry(real, self, promises):
        return real(self, {name: BlockMetadata(one.owner, self.now(), one.until_ns) for name, one in promises.items()})

    wrap(BlockStore.carry, carry)


@mutant("snapshots keep their dates", COPYING, DATES)
def carried_snapshots_are_dated_anew() -> None:
    """A good snapshot cannot be told from those that an intruder has made since."""
    replace(BlockStore.carry_row, lambda self, row: self._pins.enter(row._replace(at_ns=self.now()), self.now()))


@mutant("the last pass waits for no slow server", COPYING, f"{TEST}the_last_pass_does_not_wait_for_a_server_that_hangs")
def the_last_pass_is_patient() -> None:
    """A server that hangs lengthens the pause by a minute."""
    returns(BlockServerGroup.hurry, None)


@mutant(
    "a loss at a new server is noticed",
    COPYING,
    f"{TEST}a_single_new_server_that_loses_blocks_stops_the_run_and_the_next_copies_them_again",
)
def new_block_servers_may_lose_blocks() -> None:
    """The cluster switches to a server that has lost the first pass."""

    async def nothing(*_) -> None:
        """No server is asked."""

    replace(BlockMover._require_no_loss, nothing)
