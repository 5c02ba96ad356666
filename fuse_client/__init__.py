"""The FUSE front end: translate the kernel's requests into calls to the metadata service and the file layer.

Start at ``operations``, where :class:`QunfsOperations` has one handler for each FUSE request.

* ``mount``: start a mount, serve it and shut it down
* ``name_lookup``, ``path_resolver``, ``dentry_cache``, ``namespace_updates``: look up, cache and change names
* ``attribute_requests``, ``directories``, ``locks``: attributes, directory listings and file locks
* ``page_cache``, ``kernel_sizes``, ``revalidation``, ``failed_writes``: keep the kernel's page cache coherent
* ``prefetch``, ``file_prefetch``, ``attribute_renewal``: prefetch listings, attributes and small files
* ``callers``, ``caller_syscalls``, ``caller_memory``: find out a caller's credentials, system call and path
* ``binding``: all code that depends on the internals of pyfuse3 and libfuse

Throughout, ``asked`` is the time at which a request was sent to the replicas, and ``who`` is the caller's credentials.
A *hidden* thread is a caller that /proc does not show, such as one outside the mount's pid namespace.
"""
