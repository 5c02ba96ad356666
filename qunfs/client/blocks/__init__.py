"""Client side of replicated contents: files stored as encrypted blocks that are named by their hashes.

See docs/internals/blocks.md, and read client.py first.  From the top layer down:

* ``FileDraft`` (draft.py) is a file with its uncommitted writes.  It reads and builds hash trees (tree.py), and stores
  small writes as delta blocks (deltas.py).
* ``EncryptedStore`` (encrypted_store.py) encrypts and decrypts blocks (encryption.py), and caches them (cache.py).
* ``BlockClient`` (client.py) does the network I/O.  Its ``Dispatcher`` (dispatcher.py) chooses the servers for each
  request, by the rules in :mod:`qunfs.net.blocks.placing`.

The wire format is in :mod:`qunfs.net.blocks`, since :mod:`qunfs.server.blocks` shares it.
"""
