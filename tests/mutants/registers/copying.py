"""Broken listings and copies of registers."""

from qunfs.cluster.register_rights import RegisterRights
from qunfs.registers import listing, value_selection
from qunfs.registers.listing import Coverage, Listing
from qunfs.registers.server import RegisterServer
from qunfs.server import register_catch_up
from qunfs.server.register_catch_up import RegisterCatchUp
from qunfs.server.registers import RegisterService
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

LISTING = "qunfs/registers/listing.py"
CATCHING_UP = "server/register_catch_up.py"
TEST = "tests/registers/test_copying.py::test_"
IN_TURN = f"{TEST}all_variants_survive_the_loss_of_each_disk_in_turn"
COLLUSION = f"{TEST}a_liar_and_a_malevolent_client_get_nothing_copied_that_servers_refuse"
QUOTA = f"{TEST}copies_count_against_their_writers_quota_and_never_go_back"


@mutant("a server that lacks registers is silent", CATCHING_UP, IN_TURN, quick=False)
def lost_registers_read_as_unwritten() -> None:
    """A server answers before it has copied anything."""
    returns(RegisterService._knows, True)


@mutant("missing files are a loss", CATCHING_UP, IN_TURN, quick=False)
def missing_register_files_go_unnoticed() -> None:
    """A server takes a missing directory for one that was never needed."""
    returns(RegisterCatchUp.check_files, None)


@mutant(
    "an empty disk waits for the handshake",
    CATCHING_UP,
    f"{TEST}a_server_does_not_answer_from_a_doubtful_disk[empty]",
    quick=False,
)
def empty_disks_answer_about_registers() -> None:
    """A server with a replaced disk answers as a new one."""
    returns(register_catch_up.is_unused, False, inside=RegisterCatchUp.step)


@mutant(
    "each variant needs enough listings",
    CATCHING_UP,
    f"{TEST}a_variant_stays_unanswered_until_enough_of_its_servers_are_heard",
    quick=False,
)
def one_variant_vouches_for_all() -> None:
    """A server answers about a variant whose other servers it has not heard."""
    returns(Coverage.is_enough_for, True, inside=RegisterService._knows)


@mutant(
    "a lost only copy is an error",
    CATCHING_UP,
    f"{TEST}a_lost_only_copy_is_an_error_until_it_is_written_or_given_up[garbage]",
    quick=False,
)
def lost_only_copies_read_as_unwritten() -> None:
    """A healed server says that a register with f = 0 was never written."""
    returns(RegisterService._may_be_lost, False)


@mutant(
    "an accepted loss is a loss",
    CATCHING_UP,
    f"{TEST}after_an_accepted_loss_a_server_catches_up_before_it_answers[False]",
    quick=False,
)
def shortened_logs_pass_for_whole() -> None:
    """A server answers from a log that was cut off."""
    returns(RegisterCatchUp._note_loss, None, inside=RegisterCatchUp.accept_loss)


@mutant("only whole peers count", LISTING, f"{TEST}a_peer_that_lacks_registers_too_is_no_witness", quick=False)
def lacking_peers_count_as_witnesses() -> None:
    """Two servers that have lost their registers confirm to each other that there are none."""
    wrap(Coverage.is_enough_for, lambda real, self, variant: real(self._replace(whole=self.heard), variant))


@mutant(
    "a listing waits for all", LISTING, f"{TEST}a_slow_server_is_awaited_although_the_others_seem_enough", quick=False
)
def listings_never_time_out() -> None:
    """A liar that answers first hides a register."""
    listing.TIMEOUT_S = listing.PAGE_TIMEOUT_S = 0.0


@mutant("a listing is bounded", LISTING, f"{TEST}a_liar_neither_hides_nor_forges_nor_stalls[never_ends]", quick=False)
def listings_wait_for_ever() -> None:
    """A liar keeps a server from getting ready."""
    returns(Listing._is_late, False)


@mutant(
    "copies follow the read rule", LISTING, f"{TEST}a_liar_neither_hides_nor_forges_nor_stalls[forges]", quick=False
)
def the_newest_listed_record_is_copied() -> None:
    """One liar forges a register."""
    replace(value_selection.record_to_copy, lambda variant, key, records, *_: (max(records), True))


@mutant("copies respect the writers' rights", LISTING, COLLUSION, quick=False)
def forbidden_registers_are_copied() -> None:
    """A liar helps a client to clear the record of missing blocks for good."""
    returns(RegisterRights.allows, True)


@mutant(
    "a copy has a real writer",
    LISTING,
    f"{TEST}too_many_liars_cannot_invent_writers_with_quotas_of_their_own",
    quick=False,
)
def invented_writers_are_copied() -> None:
    """Liars fill a disk with the quotas of clients that never existed."""
    returns(RegisterRights.has_existed, True)


@mutant(
    "unverifiable records are kept", LISTING, f"{TEST}a_value_whose_key_is_gone_does_not_become_unwritten", quick=False
)
def unverifiable_registers_vanish() -> None:
    """A rebuild clears the record of missing blocks whose writer was removed."""
    returns(value_selection._newest_agreed, None, inside=value_selection.record_to_copy)


@mutant(
    "an unverifiable copy replaces nothing",
    CATCHING_UP,
    f"{TEST}a_value_that_cannot_be_verified_replaces_no_other",
    quick=False,
)
def unverifiable_copies_replace_values() -> None:
    """A badly signed record spreads over a good one."""
    wrap(value_selection.record_to_copy, lambda real, *arguments: (real(*arguments)[0], True))


@mutant("copies count against quotas", CATCHING_UP, QUOTA, quick=False)
def copies_have_no_quota() -> None:
    """A liar and a malevolent client fill the disk of every server that starts."""
    returns(RegisterServer._check_space, 0, inside=RegisterServer.adopt)


@mutant(
    "only the copy key writes for others",
    "qunfs/maintenance/resize/registers.py",
    f"{TEST}only_the_copy_key_of_a_resize_writes_for_others",
    quick=False,
)
def any_client_moves_registers() -> None:
    """A client writes in another's name."""
    returns(RegisterService._is_mover, True)
