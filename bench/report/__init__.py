"""Present benchmark results as plots, Markdown tables and an HTML page, alongside the Q/U paper's results.

* ``levels`` holds the figures of the main table, which compares fault levels.  Read it first.  ``command_table`` is its
  form for a user's command, ``selection`` sorts records into such tables, and ``overview`` puts several side by side.
* ``level_cells`` and ``level_legend`` turn a table into text, with the helpers in ``number_format``.
* ``conclusions`` summarizes a table, ``level_plot`` plots it, and ``markdown`` and ``csv_export`` export it.
* ``added_time`` gives a level's cost in milliseconds, and ``projection`` the throughput with one machine per server.
* ``plots`` and ``attack_table`` present the other benchmarks, and ``published_results`` holds the paper's numbers.
* ``html_page`` assembles the self-contained report.
"""
