"""Render a report as Markdown, or as an HTML page that needs no other file."""

import base64
import re
from collections.abc import Iterable, Sequence
from html import escape
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.measure.summary import Line
from qunfs.bench.report import plot
from qunfs.bench.report.tables import Report, Table

_STYLE: Final = """
body { font: 16px/1.45 system-ui, sans-serif; max-width: 66rem; margin: 1.2rem auto; padding: 0 .8rem;
  color: #111; background: #fff; overflow-wrap: anywhere; }
h1 { font-size: 1.5rem; } h2 { font-size: 1.15rem; margin: 1.6rem 0 .2rem; }
.warning { border: 2px solid #d55e00; padding: .4rem .7rem; } .small { color: #444; font-size: 13px; margin: .2rem 0; }
.wide { overflow-x: auto; overflow-wrap: normal; }
table { border-collapse: collapse; margin: .4rem 0; font-size: 14px; font-variant-numeric: tabular-nums; }
th, td { padding: .15rem .45rem; text-align: right; border-bottom: 1px solid #ddd; }
td { white-space: nowrap; } thead th { vertical-align: bottom; border-bottom: 2px solid #777; }
.key { text-align: left; }
.plots { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(20rem, 100%), 1fr)); gap: .8rem; }
img { width: 100%; height: auto; }
"""


def markdown(report: Report) -> str:
    """Return the tables, with the text around them."""
    blocks = [*map(_escaped, report.warnings)]
    for table in report.tables:
        rows = (table.head, ["---"] * len(table.head), *table.rows)
        blocks += [f"### {_escaped(table.title)}", _escaped(table.caption), *map(_escaped, table.sentences)]
        blocks += ["\n".join(f"| {' | '.join(map(_escaped, row))} |" for row in rows), *map(_escaped, table.notes)]
    return "\n\n".join(filter(None, [*blocks, *map(_escaped, report.legend)])) + "\n"


def _escaped(text: str) -> str:
    return re.sub(r"[\\`*_<\[|&$~#]", r"\\\g<0>", text)


def page(report: Report, lines: Sequence[Line], damaged: Sequence[str] = ()) -> str:
    """Return the page.  ``damaged`` says which files could not be read."""
    no_plots = plot.why_no_plots()
    missing = [f"Missing from this page: {why}" for why in (*damaged, no_plots) if why]
    parts = ["<h1>qunfs benchmarks</h1>", _paragraphs([*missing, *report.warnings], "warning")]
    parts.append(_paragraphs(["At level b, qunfs stays correct and available while b servers lie."]))
    parts += [*map(_table, report.tables), "<h2>Legend</h2>", _paragraphs(report.legend)]
    if panels := [] if no_plots else plot.panels(lines):
        parts.append(f"<h2>Plots</h2><div class='plots'>{''.join(map(_image, panels))}</div>")
        parts.append(_paragraphs(["Bars show the spread. A hollow point was disturbed, and one with ? is uncertain."]))
    parts.append("<h2>Commands and machines</h2>")
    for origin in dict.fromkeys(line.origin for line in lines):
        facts = (f"{name} {value}" for name, value in origin.details.items() if value not in ("", None))
        parts.append(f"<p><code>{escape(plain(origin.command))}</code></p>")
        parts.append(_paragraphs(["; ".join([origin.finished, *facts])]))
    head = '<meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>qunfs benchmarks</title>'
    body = "\n".join(parts)
    return f'<!DOCTYPE html>\n<html lang="en"><head>{head}<style>{_STYLE}</style></head><body>{body}</body></html>\n'


def _paragraphs(texts: Iterable[str], kind: str = "small") -> str:
    return "".join(f"<p class='{kind}'>{escape(plain(text))}</p>" for text in texts if text)


def _table(table: Table) -> str:
    def row(tag: str, cells: Sequence[str]) -> str:
        kinds = (" class='key'" * (index < table.keys) for index in range(len(cells)))
        tagged = (f"<{tag}{kind}>{escape(cell)}</{tag}>" for kind, cell in zip(kinds, cells, strict=True))
        return f"<tr>{''.join(tagged)}</tr>"

    sentences = "".join(f"<li>{escape(sentence)}</li>" for sentence in table.sentences)
    rows = f"<thead>{row('th', table.head)}</thead>{''.join(row('td', cells) for cells in table.rows)}"
    return (
        f"<h2>{escape(table.title)}</h2>{_paragraphs([table.caption])}<ul>{sentences}</ul>"
        f"<div class='wide'><table>{rows}</table></div>{_paragraphs(table.notes)}"
    )


def _image(panel: plot.Panel) -> str:
    svg = base64.b64encode(plot.image([panel], "svg")).decode()
    return f'<img alt="plot: {escape(panel.title)}" src="data:image/svg+xml;base64,{svg}">'
