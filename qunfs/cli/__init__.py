"""The ``qunfs`` command line, and the helper programs for mount(8) and umount(8).

Read ``main.py`` first: it is the entry point, and turns errors into exit codes.  ``program.py`` builds the parser.

* Each command has a module of its own name.  The docstring of a command's function is its ``--help`` text.  Commands
  use ``lazy import`` for what ``--help`` does not need, to keep startup fast.  ``bench`` and ``demo`` are in
  :mod:`qunfs.bench`, from where ``program.py`` loads them by name.
* ``options.py`` has the arguments and options that commands share.
* ``output.py``, ``text_layout.py``, ``progress.py`` and ``streams.py`` handle terminal output.
* The ``*_view.py`` and ``*_reports.py`` modules format the results of particular commands.
* ``command_tree.py`` extracts the help as data, for man pages (``man_pages.py``) and shell completion.
"""
