"""Find the versions of cluster.toml that wait for this machine's operator, for ``qunfs accept`` without a file."""

from collections.abc import Callable, Iterator
from pathlib import Path

from qunfs.admin.config_exchange import newer_in_use
from qunfs.admin.servers import running_here
from qunfs.base.formatting import named, quoted
from qunfs.cluster import Cluster, accepting, load
from qunfs.cluster.file import file_hash, parse
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from qunfs.server import proposals


def choose(directory: Path, sha256: str | None, say: Callable[[str], None]) -> accepting.Review:
    """Return the review of the waiting file with this hash, or of the only one.  Raises LocalError.

    ``say`` gets a line on where each file comes from, or on why it cannot be accepted.
    """
    cluster = load(directory)
    # An interrupted accept has installed its file, but the replicas have yet to reload it.
    in_use = min([cluster.version, *(processes.replica(cluster, one).record.version for one in running_here(cluster))])
    reviews = {}
    for content, origin in _candidates(cluster, sha256, say):
        its_hash = file_hash(content)
        if sha256 not in (None, its_hash):
            continue
        source = Path(f"the file {origin}")
        try:
            if sha256 or parse(source, content).version > in_use:
                reviews[its_hash] = review = accepting.review(directory, content, source)
                say(f"version {review.new.version}, {origin}: SHA-256 {its_hash}")
        except LocalError as error:  # One admin's nonsense must not block the others' proposals.
            say(f"cannot be accepted: {error}")
        if sha256 in reviews:
            break
    if len(reviews) > 1:
        raise LocalError("several files wait; ask their senders which is right, and choose it with --hash")
    if not reviews:
        what = "with that hash" if sha256 else f"after version {cluster.version}"
        raise LocalError(
            f"no acceptable cluster.toml {what} waits here, or is used by enough servers; have its sender run "
            f"qunfs propose, or bring it here and run: qunfs accept {quoted(directory)} FILE"
        )
    return reviews.popitem()[1]


def _candidates(cluster: Cluster, sha256: str | None, say: Callable[[str], None]) -> Iterator[tuple[bytes, str]]:
    """Yield each file with its origin.  The servers are asked last, since one that is down takes seconds."""
    proposed = (proposals.stored(cluster, server).items() for server in range(cluster.n))
    yield from dict.fromkeys((content, f"proposed by {admin.name}") for slots in proposed for admin, content in slots)
    if sha256:  # So that the same command succeeds again.
        yield cluster.content, "installed here"
    try:
        for content, servers in newer_in_use(cluster):
            yield content, f"used by {named('server', servers)}"
    except LocalError as error:
        say(f"the servers cannot be asked: {error}")
