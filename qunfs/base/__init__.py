"""General-purpose helpers that do not depend on clusters.  The modules can be read in any order.

* ``paths.py``: atomic and durable file creation, and file ownership when running as root.
* ``quantities.py``, ``time_parser.py``, ``calendar_names.py``: parsers for sizes, durations and times.
* ``text_files.py``: decoding of files that people write.  ``records.py``: stored JSON as typed records.
* ``formatting.py``: formatting of counts, sizes, times, errors and commands for messages, and escaping.
* ``system_errors.py``, ``exception_groups.py``: choosing which error to report, and suggesting a remedy.
* ``steps.py``: remedies as data.  ``causes.py``: the phrases of messages that serve as codes.
* ``garbage_collection.py``: tuning of Python's cyclic garbage collector.  ``malloc_tuning.py``: the same for malloc.
* ``libc.py``: calls of the C library.  ``concurrency.py``: a trio task for each of many items.
* ``batches.py``: batches of bounded size.
* ``boot.py``, ``btrfs.py``, ``open_files.py``: facts from the kernel.
* ``own_code.py``: the command line and environment of child processes.
* ``release.py``: the version of qunfs.
"""
