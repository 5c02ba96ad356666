"""Maintenance of replicated contents, and status reports for other machines (docs/guides/contents.md).

Read reference_scan.py first: its ``ReferenceScan`` is the mark phase, which records every referenced block in an
``BlockInventory``.

* garbage_collection.py deletes unreferenced blocks, scrubbing.py restores missing copies, and pushing.py moves local
  contents to the block servers.
* ``BlockServerGroup`` (server_group.py) sends requests to all block servers in parallel, and ``JobClock``
  (job_clock.py) checks their dates.
* schedule.py, job_records.py and shortage.py decide when gc and scrub run, and on which machine.
* notices.py publishes signed status in registers, which mount_heartbeats.py uses to announce running mounts.
* local_garbage.py deletes the contents that no file uses from a client's contents folder.
"""
