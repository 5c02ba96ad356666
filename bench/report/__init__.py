"""Everything that is made of lines (:mod:`qunfs.bench.measure.summary`).

:mod:`json_format` and :mod:`csv_format` write them for programs, and the first also reads rows back.  :mod:`tables`
lays them out for people, with the words of :mod:`labels` and :mod:`conclusions`, and the figures of :mod:`paper`.
:mod:`pages` renders that as Markdown or HTML, and :mod:`plot` draws the lines.
"""
