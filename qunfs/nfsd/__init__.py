"""A user-space NFS server: NFS v3, NFSACL v3, MOUNT v3 and NLM v4 over TCP, on top of the metadata service.

Start with `server`, where ``NfsServer`` assembles the parts:

* Transport: `connections` (TCP), `datagrams` (UDP), `record_marking`, `rpc` and `xdr`.
* Access control: `exports`, `admission` (per client), `access` (per call) and `handles`.
* RPC programs: `nfs_program` (with `nfs_queries` and `nfs_updates`), `mount_program`, `portmap` and `locks`.
* File contents: `file_data`, which uses the same file layer as a FUSE mount.
* Retransmission and failover: `reply_cache`, `arrival_times`, `new_addresses` and `base_versions`.

See docs/guides/nfs.md for usage and docs/internals/nfs-server.md for the design.
"""
