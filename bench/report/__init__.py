"""Present benchmark results as plots, Markdown tables and an HTML page, alongside the Q/U paper's results.

* ``levels`` is the main table, which compares fault levels.  Read it first.  ``command_table`` is its form for a user's
  command, ``selection`` sorts records into such tables, and ``overview`` puts several side by side.
* ``conclusions`` summarizes a table in sentences, ``level_plot`` plots it, and ``markdown`` exports it.
* ``projection`` presents the estimated throughput with one machine per server.
* ``plots``, ``tables`` and ``attack_table`` present the other benchmarks, and ``published_results`` holds the paper's
  numbers.
* ``html_page`` assembles the self-contained report.
"""
