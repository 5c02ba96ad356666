"""What a replica keeps: histories and versions, as rows.  The package ``server`` takes the rows to the disk."""

from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)
