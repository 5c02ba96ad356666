"""A benchmark baseline: the normal case of Castro and Liskov's PBFT (OSDI 1999; TOCS 20(4), 2002).

``n = 3f+1`` replicas execute the same sequence of requests.  The primary, replica 0, assigns a sequence number to each
*batch* of requests and broadcasts it (PRE-PREPARE).  Each backup that accepts the batch broadcasts a PREPARE.  A
replica with PREPAREs from 2f backups is *prepared*, and broadcasts a COMMIT.  With 2f+1 COMMITs, the batch is
*committed*.  There is no view change and no state transfer, so this is for **failure-free runs only**.  A crashed
backup is tolerated, but a crashed primary ends the run with an error.

These optimisations from the papers are implemented:

* Batching with a sliding window: the primary orders queued requests while fewer than ``window`` batches are in flight.
* Authenticators, with one MAC per receiver.  One keyed BLAKE2b hash per batch and pair of replicas yields all four MACs
  that the pair exchanges (:mod:`core.macs`).  Connections are point-to-point, so each receiver gets only its own MAC.
* Tentative execution: a batch is executed once it is prepared and all earlier batches are committed, which saves one
  message delay.  The client then needs 2f+1 matching replies instead of f+1.
* Piggybacked commits: a COMMIT is sent with the next PREPARE or PRE-PREPARE if one follows soon, since clients do not
  wait for it.
* Read-only requests go to all replicas and execute immediately, but the reply is held until the state that they read is
  committed.  The client needs 2f+1 matching replies, and otherwise resubmits the request for ordering.
* Digest replies: only one replica sends a long result in full, and the others send its digest.
* Separate request transmission: a client sends long requests to all replicas, and the primary orders their digests.
  Short requests initially go only to the primary.
* Checkpoints: replicas periodically compare incrementally computed digests of their state.  When 2f+1 match, older log
  entries are discarded and the water marks advance.

One optimisation is not in the papers, and is added because the Q/U client has it too.  Concurrent requests from one
client process are sent as one *bundle* with a single authenticator.

:mod:`core` holds the protocol, without I/O or clocks.  Read it first.  :mod:`keys` creates clusters, :mod:`service` and
:mod:`driver` connect the core to qunfs's network code.  :mod:`qunfs.bench.jobs.counter` runs the benchmark.
"""

import qunfs as qunfs  # Importing qunfs first enables the compiled modules before this package imports any.
