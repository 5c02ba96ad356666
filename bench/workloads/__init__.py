"""The workloads of ``qunfs bench``, one package for each family of benchmarks.

* ``counters``, ``micro``, ``attack``: the Q/U protocol, alone and under attack.  Read ``counters/counter.py`` first.
* ``metadata``, ``nfs_server``: NFS procedures, called directly or through the NFS server.
* ``postmark``, ``work``, ``contents``: programs that run on a mount.
* ``scale``, ``resize``, ``snapshots``: large trees and administrative commands.

A *run* is one measurement.  A *record* is the JSON result of one configuration, with the medians of its runs.  In a
*round*, each configuration that is being compared runs once.  A module named ``*client`` is the program that a
benchmark's client processes run.

Many functions take two progress callbacks.  ``step`` (or ``on_step``) announces a new stage of the benchmark, and
``on_progress`` reports progress within a stage.
"""
