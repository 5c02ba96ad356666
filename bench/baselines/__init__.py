"""Other protocols that qunfs is compared with, measured by the same benchmark harness.

* ``pbft`` implements the failure-free case of Castro and Liskov's PBFT.  Read its ``__init__.py`` first.
"""
