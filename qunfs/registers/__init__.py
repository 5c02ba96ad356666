"""Byzantine quorum registers (Martin, Alvisi and Dahlin, *Small Byzantine Quorum Systems*, DSN 2002).

A register is a named value that can only be read and written, so it needs fewer servers than a Query/Update object.
Programs use :func:`qunfs.open_registers`.  Like :mod:`qunfs.protocol`, this package uses no I/O, clock or randomness.

* :mod:`.variants`: ``Variant``, the server counts and quorum sizes of the six protocols.  Read this first.
* :mod:`.client`: ``RegisterClient``, which uses :mod:`.rounds`, :mod:`.value_selection` and :mod:`.channels`.
* :mod:`.server`: ``RegisterServer``, which stores its registers in a :mod:`.table`.
* :mod:`.listing`: ``Listing``, with which servers and :mod:`.copy_client` find all registers.
* :mod:`.records`, :mod:`.messages`, :mod:`.limits`: the data formats and limits.
"""
