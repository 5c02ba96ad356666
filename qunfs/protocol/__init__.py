"""The Query/Update protocol (Abd-El-Malek et al., SOSP 2005), multi-object from the ground up.

Pure: no I/O, no clock, no randomness, no threads.  Time and chance come in as arguments, messages go out as
values.  The driver persists first and sends afterwards.

``model`` is what both sides share.  ``client`` and ``store`` import only that, and ``replica`` imports ``store`` too.
"""

from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)
