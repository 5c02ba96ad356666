"""Backward compatibility for programs that use the module names and call signatures of earlier releases.

Start at ``old_names``, which has the tables of moved modules and renamed names, and the import hooks that serve them.

* ``old_calls``: adapters for functions and classes whose parameters have changed
* ``old_functions``, ``old_methods``: removed functions and methods, written in terms of their successors
* the other ``old_`` modules: released code that qunfs itself no longer uses, imported only on demand
"""
