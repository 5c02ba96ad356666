"""An object counts as settled only if the replicas have run the no-op update, or have shown that it needs none."""

from unittest.mock import AsyncMock, Mock

import pytest

from qunfs.maintenance.scan.lagging import settle
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.update import unknown_after
from qunfs.protocol.model.errors import KeysRefused, NoSpace, QunfsError, Removed, Unrepairable, WrongType, cause_of


@pytest.mark.parametrize("error", [KeysRefused(), unknown_after(Unrepairable(ROOT)), unknown_after(NoSpace())])
async def test_an_update_that_may_be_half_done_settles_nothing(error: QunfsError) -> None:
    """Otherwise gc would delete the blocks of a commit that can still be established, or salvaged."""
    with pytest.raises(QunfsError) as raised:
        await settle(Mock(update=AsyncMock(side_effect=error)), ROOT)
    assert raised.value is cause_of(error)


@pytest.mark.parametrize("error", [Removed(), WrongType(), unknown_after(Removed()), unknown_after(WrongType())])
async def test_a_removed_object_and_one_of_another_type_are_settled(error: QunfsError) -> None:
    update = AsyncMock(side_effect=error)
    await settle(Mock(update=update), ROOT)
    update.assert_awaited_once()
