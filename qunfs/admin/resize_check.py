"""A resize ends with a scrub of the snapshots at the new servers, which takes missing blocks from the old ones.

The pause does not wait for slow servers, and one of those may be the only correct one with a block or its pin.
"""

from collections.abc import Callable

from qunfs.admin.contents import bar
from qunfs.admin.credentials import superuser_of
from qunfs.admin.resize_status import as_key
from qunfs.admin.superuser import OBJECTS_KEPT
from qunfs.base.exception_groups import main_error
from qunfs.blocks.client import BlockClient
from qunfs.blocks.sealing import Seal
from qunfs.cluster import Cluster
from qunfs.driver.client import QuClient
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from qunfs.snapshots.scrubbing import scrub_snapshots
from qunfs.upkeep.holders import Holders, left_out_lines
from qunfs.upkeep.inventory import Inventory
from qunfs.upkeep.scrubbing import Scrubbed
from qunfs.upkeep.survey import Survey


class _OldHolders(Holders):
    """The check goes on however few of these answer, so that one missing block costs no other its pin."""

    def require_enough(self) -> None:
        pass


async def check_snapshots(
    cluster: Cluster, client: str | None, show: Callable[[str], None], say: Callable[[str], None]
) -> list[str]:
    """Return the steps that the operator has to take before the old servers may go."""
    old, new = cluster.sets()
    source = _OldHolders(BlockClient(as_key(old, "seal")))
    try:
        done = await _scrub(new, superuser_of(new, client, changes=True).name, source, show)
    except* LocalError as errors:
        steps = [f"check the snapshots at the new servers: {main_error(errors)}"]
    else:
        steps, troubles = [], left_out_lines(done.troubles())
        for name in done.damaged_snapshots:
            say(f"snapshot {name} cannot be read in full, and no old server has served what it lacks")
        if (done.lost_snapshot_blocks or done.damaged_snapshots) and source.left_out:
            steps.append(f"see to the old block servers that may have what snapshots lack ({source.reasons()})")
        if done.unpinned:
            steps.append(f"see to the new block servers, or give another --client ({'; '.join(troubles)})")
        elif done.snapshots and troubles:
            say(f"a scrub will bring the snapshots to the other new servers ({'; '.join(troubles)})")
    return steps


async def _scrub(new: Cluster, client: str, source: Holders, show: Callable[[str], None]) -> Scrubbed:
    holders, core = Holders(BlockClient(new, client), source), QuClient(new, client, REGISTRY, OBJECTS_KEPT)
    async with source.blocks.running(), holders.blocks.running():
        with Inventory(new.n) as inventory:
            seal = Seal(new.contents_key(client))
            return await scrub_snapshots(Survey(core, holders, seal, inventory, lambda *state: show(bar(*state))))
