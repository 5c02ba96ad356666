"""Other protocols that qunfs is compared with, measured by the same benchmark harness.

* ``pbft`` implements the failure-free case of Castro and Liskov's PBFT.  Read its ``__init__.py`` first.
* ``pbft_comparison`` runs the counter benchmark on Q/U and PBFT alternately, and computes their throughput ratio.
"""
