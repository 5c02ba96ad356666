"""Helpers that open and collect the block trees of simulated mounts."""

from qunfs.client.blocks import tree
from qunfs.client.blocks.cache import BlockCache
from qunfs.client.blocks.draft import ContentsVersion, FileDraft
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.net.blocks.names import HOLE
from tests.support.file_layers import SEAL


def opened(blocks, version=None, **cache):
    """By a client that has nothing cached."""
    draft = FileDraft(EncryptedStore(blocks, SEAL, BlockCache(**cache)))
    draft.begin_at(version or ContentsVersion())
    return draft


def alive(blocks, root):
    """Depth and name of what the collector keeps."""
    found = {tree.split(root)} if root else set()
    for depth in tree.downwards(6):
        for name in [name for at, name in found if at == depth]:
            found |= {one for one in tree.named_by(SEAL.open(blocks.kept[name]), depth) if one[1] != HOLE}
    return found


def collect(blocks, root):
    blocks.kept = {name: blocks.kept[name] for _, name in alive(blocks, root)}
