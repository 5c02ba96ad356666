"""The processes that keep running: replica, block server, mount, NFS server and upkeep."""
