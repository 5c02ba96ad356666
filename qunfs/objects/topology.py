"""The topology object: a generation number that keeps concurrent directory moves from creating a cycle.

A client reads the generation, then walks from the new parent up to the root to check for a cycle.  The move compares
and increments the generation.  It fails if any directory has moved in between, because the check may then be out of
date.
"""

from qunfs.objects.codes import nfsstat3
from qunfs.objects.ids import TOPOLOGY
from qunfs.objects.invocation import Invocation, Refusal, query
from qunfs.objects.state import GENERATION_ROW, pack_generation, unpack_generation
from qunfs.protocol.model.methods import ObjectView


@query("topo.fetch")
def fetch(call: Invocation) -> int:
    """Return the topology generation: the number of times that any directory has moved to a new parent."""
    call.expect(TOPOLOGY, TOPOLOGY)
    return _generation(call.views[TOPOLOGY])


def bump(call: Invocation, generation: int) -> None:
    """Increment the topology generation.  Refuse with RETRY if it has changed since the caller read ``generation``."""
    view = call.views[TOPOLOGY]
    if _generation(view) != generation:
        raise Refusal(nfsstat3.RETRY)
    view.put(GENERATION_ROW, pack_generation(generation + 1))


def _generation(view: ObjectView) -> int:
    row = view.get(GENERATION_ROW)
    return 0 if row is None else unpack_generation(row)
