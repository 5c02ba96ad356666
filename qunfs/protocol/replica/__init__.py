"""The replica: what it accepts, answers, and fetches from the others.  Begin reading at ``state_machine``."""

from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)
