"""Results as plots, Markdown tables and one HTML page, beside the paper's figures."""

from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)
