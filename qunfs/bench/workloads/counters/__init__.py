"""Work on counters and registers: ``qunfs bench counter``, ``contention``, ``registers`` and ``sync``."""
