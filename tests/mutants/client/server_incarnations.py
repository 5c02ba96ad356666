"""Broken tracking of incarnations: whose replies count after a server has lost its disk."""

from operator import gt, lt

from qunfs.protocol.client.server_incarnations import KnownIncarnations
from qunfs.protocol.model.quorum import mask_of
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace

INCARNATIONS = "docs/internals/lost-data.md, incarnations"

RULES = "tests/protocol/replica/test_startup.py"


@mutant(
    "a server that reports a new incarnation counts only once that is accepted",
    INCARNATIONS,
    f"{RULES}::test_who_tells_of_an_incarnation_is_not_listened_to_until_it_is_believed",
)
def earlier_incarnations_count() -> None:
    """What a server report before it lost its disk counts with what others accept after they have told it all."""

    def only_those_behind(self):
        self.apart = mask_of(
            [server for server, report in self._reports.items() if any(map(lt, report, self._known, strict=False))]
        )

    replace(KnownIncarnations._update_apart, only_those_behind)


@mutant(
    "a server that does not report a known incarnation does not count",
    INCARNATIONS,
    f"{RULES}::test_who_has_not_told_of_an_incarnation_that_is_known_is_not_listened_to",
)
def whoever_does_not_know_counts() -> None:
    """Acceptances from before and after a server knew of an incarnation are added up."""

    def only_those_ahead(self):
        self.apart = mask_of(
            [server for server, report in self._reports.items() if any(map(gt, report, self._known, strict=False))]
        )

    replace(KnownIncarnations._update_apart, only_those_ahead)
