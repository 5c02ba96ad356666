"""The client: queries, updates and repairs.  Begin reading at ``state_machine``."""

from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)
