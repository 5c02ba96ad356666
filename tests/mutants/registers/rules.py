"""Broken registers."""

from qunfs.registers import channels, client, records, server, value_selection
from qunfs.registers.channels import ReliableChannels
from qunfs.registers.client import RegisterClient
from qunfs.registers.messages import OK
from qunfs.registers.rounds import Round
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table
from qunfs.registers.variants import Variant
from qunfs.server.registers import RegisterService
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

SIMULATED = "tests/registers/test_simulation.py::test_the_theorems_hold"
ATTACKS = "tests/registers/test_adversaries.py"
RULES = "tests/registers/test_server.py"


@mutant("a value needs f+1 witnesses", "qunfs/registers/variants.py", f"{SIMULATED}[U-masking]")
def one_witness_less() -> None:
    """f liars make a value up."""
    replace(Variant.witnesses, lambda self: self.f or 1, inside=value_selection.record_read)


@mutant("a read waits for its quorum", "qunfs/registers/variants.py", f"{SIMULATED}[a-dissemination]")
def one_reply_less() -> None:
    """A read misses the last write."""
    wrap(Variant.read_quorum, lambda real, self, late: max(self.witnesses(), real(self, late) - 1))


@mutant("a read does not wait for the faulty", "qunfs/registers/variants.py", f"{SIMULATED}[a-masking]")
def one_reply_more() -> None:
    """Silent servers stop reads."""
    wrap(Variant.read_quorum, lambda real, self, late: min(self.n, real(self, late) + 1))


@mutant("a write waits for its quorum", "qunfs/registers/variants.py", f"{SIMULATED}[U-dissemination]")
def one_acknowledgement_less() -> None:
    """A write returns before a read must meet it."""
    wrap(Variant.write_quorum, lambda real, self: max(1, real(self) - 1))


@mutant("n-f replies count only after the bound", "qunfs/registers/variants.py", f"{SIMULATED}[self-timed-masking]")
def bound_not_awaited() -> None:
    """Liars that reply first are all that a read hears."""
    wrap(Variant.read_quorum, lambda real, self, late: real(self, True))


@mutant("n-f replies count after the bound", "qunfs/registers/variants.py", f"{SIMULATED}[self-timed-masking]")
def bound_never_passes() -> None:
    """More than θ silent servers stop reads."""
    wrap(Variant.read_quorum, lambda real, self, late: real(self, False))


@mutant(
    "the bound is time spent listening",
    "qunfs/registers/variants.py",
    f"{RULES}::test_the_bound_passes_only_while_the_client_listens",
)
def busy_time_counts() -> None:
    """A busy program takes correct servers for faulty."""
    returns(Round._was_listening, True)


@mutant("n-θ replies count at once", "qunfs/registers/variants.py", f"{SIMULATED}[self-timed-dissemination]")
def theta_ignored() -> None:
    """One silent server has each read wait for the bound."""
    wrap(Variant.read_quorum, lambda real, self, late: real(self, late) if late else self.n)


@mutant(
    "all servers are asked at once",
    "qunfs/registers/variants.py",
    f"{RULES}::test_every_server_has_the_whole_bound_to_reply_in",
)
def some_are_asked_late() -> None:
    """The bound passes for servers that were not asked."""
    replace(Round.first_to_ask, lambda self, preferred: preferred[: self.needed()])


@mutant("data verifies itself", "qunfs/registers/value_selection.py", f"{SIMULATED}[U-dissemination]")
def signatures_unchecked() -> None:
    """Any record is believed."""
    returns(records.is_signed, True)


@mutant("the timestamp stands for the value", "qunfs/registers/value_selection.py", f"{SIMULATED}[U-dissemination]")
def values_unchecked() -> None:
    """A liar puts another value under a signature."""
    returns(records.has_its_value, True, inside=value_selection.record_read)


@mutant("a signature is for one register", "qunfs/registers/value_selection.py", f"{SIMULATED}[U-dissemination]")
def names_unsigned() -> None:
    """A liar shows another register's record."""
    replace(records._signed_part, lambda key, timestamp: timestamp)


@mutant("a server counts once", "qunfs/registers/value_selection.py", f"{SIMULATED}[U-masking]")
def repeats_count() -> None:
    """A liar is its own witness."""
    wrap(Round.note, lambda real, self, who, *reply: real(self, who + 64 * (who in self.answers), *reply))


@mutant(
    "only the f+1 newest replies count",
    "qunfs/registers/value_selection.py",
    f"{RULES}::test_what_a_correct_server_has_something_newer_than_is_not_read",
)
def revoked_records_uncover_older_ones() -> None:
    """A new key brings an old value back."""
    replace(value_selection._not_outdated, lambda variant, newest_first: newest_first)


@mutant(
    "a read asks again",
    "qunfs/registers/client.py",
    f"{RULES}::test_a_read_without_witnesses_asks_again_but_not_for_ever",
)
def reads_ask_once() -> None:
    """A write under way fails a read."""
    returns(client._asks_again, False)


@mutant(
    "a read ends",
    "qunfs/registers/client.py",
    f"{RULES}::test_a_read_without_witnesses_asks_again_but_not_for_ever",
)
def reads_ask_for_ever() -> None:
    """A writer that crashed stops readers."""
    returns(client._asks_again, True)


@mutant("a write exceeds all complete ones", "qunfs/registers/value_selection.py", f"{SIMULATED}[U-masking]")
def timestamps_not_asked_for() -> None:
    """A write loses to an earlier one."""
    returns(value_selection.time_to_exceed, 0)


@mutant("a client comes after its own writes", "qunfs/registers/client.py", f"{SIMULATED}[a-dissemination]")
def own_writes_forgotten() -> None:
    """Writes of one client overtake each other."""
    returns(ReliableChannels.under_way, b"", inside=RegisterClient._submit)


@mutant(
    "a client comes after its unfinished writes",
    "qunfs/registers/client.py",
    f"{ATTACKS}::test_a_write_comes_after_one_that_the_same_client_has_cancelled",
)
def cancelled_writes_forgotten() -> None:
    """A cancelled write wins over the next."""
    returns(RegisterClient._remember_unfinished, None)


@mutant(
    "f+1 servers stand in for a signature",
    "qunfs/registers/value_selection.py",
    f"{ATTACKS}::test_what_is_written_after_a_rotation_is_not_undone_by_an_older_value",
)
def unknown_keys_passed_over() -> None:
    """A write after a change of keys is lost."""
    returns(value_selection._time_of_a_correct_server, 0)


@mutant("the greatest timestamp stays", "qunfs/registers/server.py", f"{SIMULATED}[U-masking]")
def last_to_arrive_wins() -> None:
    """A late message undoes a write."""
    returns(RegisterServer._supersedes, True)


@mutant(
    "what does not verify gives way",
    "qunfs/registers/server.py",
    f"{RULES}::test_a_bad_signature_keeps_no_write_out",
)
def bad_signatures_stay() -> None:
    """One bad record ends a register for good."""
    returns(records.is_signed, True, inside=RegisterServer._supersedes)


@mutant(
    "only OK acknowledges",
    "qunfs/registers/client.py",
    f"{RULES}::test_only_what_is_stored_counts_as_acknowledged",
)
def refusals_acknowledge() -> None:
    """A write is complete that too few have stored."""
    returns(Round._is_answer, True)


@mutant("f+1 must refuse", "qunfs/registers/client.py", f"{SIMULATED}[U-masking]")
def one_server_refuses() -> None:
    """A liar fails operations."""
    replace(Round.is_refused, lambda self: bool(self._refusals))


@mutant("a timestamp needs witnesses too", "qunfs/registers/value_selection.py", f"{SIMULATED}[U-masking]")
def greatest_timestamp_believed() -> None:
    """A liar has writers take times that no server accepts."""
    replace(value_selection._time_of_a_correct_server, lambda variant, newest_first: records.time_of(newest_first[0]))


@mutant(
    "servers bound time",
    "qunfs/registers/value_selection.py",
    f"{RULES}::test_there_is_always_a_later_time_to_write_at",
)
def servers_take_any_time() -> None:
    """A writer uses up the timestamps."""
    returns(records.latest_time, 2**64, inside=RegisterServer.step)


@mutant(
    "clients bound time",
    "qunfs/registers/value_selection.py",
    f"{RULES}::test_clients_believe_just_the_times_that_some_correct_server_takes",
)
def clients_believe_any_time() -> None:
    """A writer and a liar use up the timestamps."""
    returns(value_selection._latest_anywhere, 2**64)


@mutant(
    "clients allow for faster clocks",
    "qunfs/registers/value_selection.py",
    f"{RULES}::test_clients_believe_just_the_times_that_some_correct_server_takes",
)
def clocks_taken_for_equal() -> None:
    """A reader passes over a complete write."""
    replace(value_selection._latest_anywhere, records.latest_time)


@mutant("requests are sent again", "qunfs/registers/client.py", f"{SIMULATED}[U-masking]")
def requests_sent_once() -> None:
    """A lost message stops an operation."""
    wrap(Round.tick, lambda real, self, now: [each for each in real(self, now) if not self.asked >> each & 1])


@mutant("FIRST waits for buffers", "qunfs/registers/client.py", f"{SIMULATED}[U-masking]")
def no_first() -> None:
    """Any number of operations is under way."""
    returns(RegisterClient._has_buffers, True)


@mutant("LAST hands buffers on", "qunfs/registers/client.py", f"{SIMULATED}[U-masking]")
def no_last() -> None:
    """Operations that wait for buffers never get any."""
    returns(RegisterClient._first, None, inside=RegisterClient._last)


@mutant("channels send again", "qunfs/registers/channels.py", f"{SIMULATED}[a-masking]")
def channels_lose() -> None:
    """A write never reaches some correct server."""
    wrap(ReliableChannels.resend, lambda real, self, to, now: self._channels[to].sent.clear() or real(self, to, now))


@mutant(
    "channels keep the newest write",
    "qunfs/registers/channels.py",
    f"{RULES}::test_channels_keep_the_newest_write_of_each_register_and_no_more_than_they_may",
)
def older_writes_displace() -> None:
    """The newest write is no longer delivered."""
    returns(channels._is_superseded, False)


@mutant(
    "channels keep to their memory",
    "qunfs/registers/channels.py",
    f"{RULES}::test_channels_keep_the_newest_write_of_each_register_and_no_more_than_they_may",
)
def backlog_unbounded() -> None:
    """A silent server fills a client's memory."""
    returns(ReliableChannels._require_space, None)


@mutant("acknowledged means stored", "qunfs/registers/server.py", f"{SIMULATED}[U-masking]")
def registers_not_logged() -> None:
    """A crash undoes writes."""
    returns(Table.commit, None)


@mutant(
    "commit, then answer",
    "qunfs/registers/server.py",
    f"{RULES}::test_a_write_is_on_the_disk_before_it_is_acknowledged",
)
def registers_answered_before_commit() -> None:
    """Acknowledgements leave first."""
    returns(Table.commit, None, inside=RegisterService.answer)


@mutant("rights hold", "qunfs/registers/server.py", f"{RULES}::test_who_may_write_what")
def anybody_writes() -> None:
    """A client that may only read writes."""
    returns(RegisterServer._admission, OK)


@mutant("a client writes in its own name", "qunfs/registers/server.py", f"{RULES}::test_who_may_write_what")
def writes_in_any_name() -> None:
    """A client uses up another's quota."""
    returns(server._is_own, True)


@mutant(
    "each client has a quota",
    "qunfs/registers/server.py",
    f"{RULES}::test_a_register_counts_against_its_last_writer",
)
def no_quota() -> None:
    """One client fills the disk."""
    returns(Table.usage, 0)
