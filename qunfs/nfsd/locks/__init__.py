"""File locking for NFS clients: the Network Lock Manager (NLM v4) and Network Status Monitor (NSM) protocols.

Start with `manager`, whose ``LockManager`` handles locks, the grace period and client reboots.  Around it:

* `programs` decodes the calls, using `wire`.  `read_only` is the stateless variant for snapshots.
* `client_locks`, `lost_locks` and `shares` store held and waiting locks, lost locks and share reservations.
* `monitor` tracks the state of each client, `monitor_list` persists the clients, and `callbacks` calls them.
* `cluster_locking` connects the server to the cluster-wide locks of ``qunfs.client.locks``.

See docs/guides/nfs.md for usage and docs/internals/nfs-server.md for the invariants and their limits.
"""
