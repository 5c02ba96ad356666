"""The block server: a process beside each replica that stores the blocks of replicated contents.

See docs/internals/blocks.md, and read store.py first.

* ``BlockStore`` (store.py) combines an append-only log of blocks (log.py), its SQLite index (index.py), and the
  database of snapshot pins (pins.py).  Pins and garbage marks age by its ``RunClock`` (run_clock.py).
* losses.py records damaged blocks and their verification, and database.py recognizes damage to the databases.
* space.py accounts for quotas and free space, and ballast.py holds back space for a full disk.
* ``RequestHandler`` (request_handler.py) checks each request's permissions and applies it to the store.
* ``BlockService`` (service.py) is the event loop, with fair scheduling and group commit.
* process.py starts the server.  ``Supervisor`` (supervisor.py) runs in the replica and restarts it.
"""
