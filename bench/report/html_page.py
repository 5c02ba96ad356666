"""Render benchmark results as a self-contained HTML page, with the cost of fault levels first and details collapsed."""

import base64
import html
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from qunfs.base.trees import scratch_directory
from qunfs.bench.harness.drawing import Figures, Panel, as_svg, shares_plot, why_no_plots
from qunfs.bench.harness.result_format import MEASURED
from qunfs.bench.report import (
    added_time,
    conclusions,
    level_cells,
    level_legend,
    level_plot,
    levels,
    overview,
    projection,
    selection,
)
from qunfs.bench.report.number_format import decimals_for
from qunfs.bench.report.plots import plot

Cell = Callable[[Figures], str]

_STYLE: Final = """
body { font: 16px/1.45 system-ui, sans-serif; max-width: 60rem; margin: 1.2rem auto; padding: 0 .8rem;
  color: #111; background: #fff; overflow-wrap: anywhere; }
h1 { font-size: 1.5rem; margin: 0 0 .6rem; } h2 { font-size: 1.15rem; margin: 1.6rem 0 .4rem; }
.answers { padding-left: 1.2rem; margin: .6rem 0 1rem; } .answers li { margin: .25rem 0; }
.damaged { border: 2px solid #d55e00; padding: .4rem .7rem; }
.wide { overflow-x: auto; overflow-wrap: normal; }
table { border-collapse: collapse; margin: .4rem 0; font-size: 13px; font-variant-numeric: tabular-nums; }
th, td { padding: .15rem .3rem; text-align: right; border-bottom: 1px solid #ddd; } .text { text-align: left; }
.levels { width: 100%; font-size: 15px; } .levels td { white-space: nowrap; }
.levels tbody { border-top: 2px solid #777; } .levels .band { display: none; }
.levels tbody th { font-weight: normal; text-align: left; vertical-align: top; }
.levels small { display: inline-block; min-width: 4.6em; font-size: 13px; color: #555; }
.levels i { display: inline-block; width: 1.1em; font-style: normal; }
.healthy i { color: #0072b2; } .dead i { color: #e69f00; } .lying i { color: #b5367f; }
.lying-dead i { color: #009e73; } .degraded i { color: #56b4e9; }
.plots { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(26rem, 100%), 1fr)); gap: .8rem; }
.plots.shares { grid-template-columns: repeat(auto-fit, minmax(min(17rem, 100%), 1fr)); margin: 1rem 0; }
.projection { display: flex; flex-wrap: wrap; gap: 1rem 2rem; align-items: flex-start; margin-bottom: 1rem; }
.projection > div { flex: 1 1 20rem; min-width: 0; } .projection img { max-width: 20rem; }
.projection table { width: 100%; font-size: 15px; } .projection tr > :first-child { text-align: left; }
img { width: 100%; height: auto; }
details { border-top: 1px solid #ccc; padding: .45rem 0; } summary { cursor: pointer; }
code { background: #f2f2f2; padding: 0 .2rem; } .small, dl { color: #444; font-size: 13px; } dt { font-weight: bold; }
@media (max-width: 44rem) {
  body { font-size: 15px; } h1 { font-size: 1.25rem; } .levels { font-size: 12px; } .levels thead { font-size: 10px; }
  .levels th, .levels td { padding: .15rem .15rem; } .levels td:nth-last-child(-n+2) { white-space: normal; }
  .levels .about { display: none; } .levels .band { display: table-row; background: #f0f0f0; }
  .levels small { display: block; min-width: 0; font-size: 11px; } .projection table { font-size: 12px; }
}
"""
_MARKERS: Final = dict(zip(levels.SHOWN_FAULTS, ("&#9679;", "&#9632;", "&#9650;", "&#9670;", "&#9660;"), strict=True))
"""HTML symbols for the servers' states, matching the markers in the plots."""
_LEFT_OUT: Final = frozenset({"postmark", "direct-calls", "server-cpu", "wire"})
"""Plots that the page omits, because they only repeat the table of fault levels or one column of another table."""


def page_of(documents: Sequence[Figures], damaged: Sequence[str] = ()) -> str:
    """Draw the plots for the result documents, if matplotlib is installed, and return the HTML page."""
    with scratch_directory("qunfs-report-") as temporary:
        return page(documents, [] if why_no_plots() else plot(documents, temporary), damaged)


def page(documents: Sequence[Figures], plots: Sequence[Path], damaged: Sequence[str] = ()) -> str:
    """Return the HTML page for the result documents, embedding the SVG files that :func:`plot` wrote.

    ``damaged`` lists error messages for result files that could not be read.
    """
    tables = selection.tables(documents)
    lack = why_no_plots()
    missing = [*damaged, lack] if lack else damaged
    title = "What does a fault level cost?" if tables else "Benchmark results"
    drawn = [
        _image(path.stem, path.read_bytes()) for path in plots if path.suffix == ".svg" and path.stem not in _LEFT_OUT
    ]
    parts = [f"<h1>{title}</h1>"]
    if tables:
        parts.append("<p class='small'>At level b, qunfs stays correct and available while b servers lie.</p>")
    parts += [f"<p class='damaged'><b>Missing from this page:</b> {html.escape(why)}</p>" for why in missing]
    parts += [f"<p class='damaged'>{html.escape(line)}</p>" for line in conclusions.in_memory(documents)]
    parts += [f"<p>{html.escape(line)}</p>" for line in conclusions.uncompiled(documents)]
    parts.append(_overview(overview.variants(tables)))
    for table in tables:
        parts.append(_heading(table, len(tables)) + _level_comparison(table) + _added(table) + _projection(table))
    parts += [f"<p class='small'>{html.escape(line)}</p>" for line in conclusions.skipped_levels_note(documents)]
    if drawn:
        images = f"<div class='plots'>{''.join(drawn)}</div>"
        parts.append(_folded(_title_of_plots(documents), images, is_open=not tables))
    for document in documents:
        parts.append(_folded(f"All figures: {_name_of(document)}", _section(document), is_open=not tables))
    parts.append(_folded("Machine and versions", _conditions(documents)))
    parts.append(_folded("What the figures mean", _meanings()))
    head = f'<meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>qunfs: {title}</title>'
    body = "\n".join(parts)
    return f'<!DOCTYPE html>\n<html lang="en"><head>{head}<style>{_STYLE}</style></head><body>{body}</body></html>\n'


def _title_of_plots(documents: Sequence[Figures]) -> str:
    kinds = {
        record["durability"]
        for document in documents
        if document["workload"] != "levels"
        for record in document["results"]
    }
    if kinds - {None} == {"async"}:
        return "More plots, of runs without fsync"
    return "More plots"


def _name_of(document: Figures) -> str:
    is_direct = document["workload"] == "postmark" and all(
        record["variant"] == "direct" for record in document["results"]
    )
    return "direct calls" if is_direct else str(document["workload"])


def _heading(table: levels.FaultLevelTable, among: int) -> str:
    if among > 1:
        return f"<h2>{html.escape(table.conditions)}</h2>"
    return f"<h2>{projection.MEASURED_TITLE}</h2>" if table.projected else ""


def _panels(panels: Sequence[Panel], *, is_alone: bool = False) -> str:
    if why_no_plots():
        return ""
    return "".join(_image(panel.title, as_svg(shares_plot([panel], is_wide=is_alone))) for panel in panels)


def _plain_table(rows: Sequence[Sequence[str]]) -> str:
    head, *body = rows
    lines = [f"<tr>{''.join(f'<th>{html.escape(name)}</th>' for name in head)}</tr>"]
    lines += [f"<tr>{''.join(f'<td>{html.escape(cell)}</td>' for cell in row)}</tr>" for row in body]
    return f"<div class='wide'><table>{''.join(lines)}</table></div>"


def _overview(variants: overview.Variants) -> str:
    if not variants:
        return ""
    panels = level_plot.side_by_side(variants)
    drawn = _panels(panels, is_alone=len(panels) == 1)
    return f"<h2>{overview.TITLE}</h2>{_plain_table(overview.rows(variants))}<div class='plots shares'>{drawn}</div>"


def _added(table: levels.FaultLevelTable) -> str:
    if not (rows := added_time.rows(table)):
        return ""
    return (
        f"<h2>{added_time.TITLE}</h2><div class='projection'><div>{_plain_table(rows)}"
        f"<p class='small'>{html.escape(' '.join(added_time.legend()))}</p></div></div>"
    )


def _projection(table: levels.FaultLevelTable) -> str:
    if not table.projected:
        return ""
    return (
        f"<h2>{projection.TITLE}</h2><p>{html.escape(projection.sentence(table))}</p><div class='projection'>"
        f"<div>{_plain_table(projection.rows(table))}"
        f"<p class='small'>{' '.join(projection.legend(table))}</p></div>{_panels(level_plot.projected(table))}</div>"
    )


def _level_comparison(table: levels.FaultLevelTable) -> str:
    """Render the summary sentences, table and plots that compare the fault levels."""
    items = "".join(f"<li>{html.escape(sentence)}</li>" for sentence in conclusions.sentences(table))
    items += "".join(f"<li><b>{html.escape(warning)}</b></li>" for warning in conclusions.warnings(table))
    about = "".join(f"<th class='text about'>{name}</th>" for name in ("level", "servers", "survives"))
    figures = "".join(f"<th>{html.escape(name)}</th>" for name in level_cells.headings(table))
    head = f"<thead><tr>{about}<th class='text'>state</th>{figures}</tr></thead>"
    body = "".join(_level(table, level) for level in table.levels)
    legend = "<br>".join(map(html.escape, level_legend.legend(table)))
    panels = level_plot.measured(table)
    drawn = _panels(panels, is_alone=len(panels) == 1)
    text = (
        f"<ul class='answers'>{items}</ul><div class='wide'><table class='levels'>{head}{body}</table></div>"
        f"<p class='small'>{legend}</p><div class='plots shares'>{drawn}</div>"
    )
    if drawn:
        text += "<p class='small'>Error bars show how far the rounds differ, or a prediction's error.</p>"
    return text


def _level(table: levels.FaultLevelTable, level: levels.Level) -> str:
    """Render one fault level's table rows.

    The level's description appears to the left of its results, or in a header row above them on a narrow screen.
    """
    faults = table.faults(level)
    name = f"<b>{html.escape(level.name)}</b>"
    columns = 1 + len(level_cells.headings(table))
    band = f"<th colspan='{columns}'>{name}: {level.servers}, survives {level.survives}</th>"
    about = "".join(
        f"<th class='about' rowspan='{len(faults)}'>{text}</th>" for text in (name, level.n, level.survives)
    )
    lines = [f"<tr class='band'>{band}</tr>"]
    for index, fault in enumerate(faults):
        cells = [
            f"<b>{share}</b> <small>{figure}</small>" if share else figure
            for share, figure in level_cells.row(table, level, fault)
        ]
        state = f"<td class='text {fault.replace('+', '-')}'><i>{_MARKERS[fault]}</i>{table.state(level, fault)}</td>"
        lines.append(f"<tr>{'' if index else about}{state}{''.join(f'<td>{cell}</td>' for cell in cells)}</tr>")
    return f"<tbody>{''.join(lines)}</tbody>"


def _folded(title: str, content: str, *, is_open: bool = False) -> str:
    """Render a section that the reader can expand and collapse."""
    tag = "<details open>" if is_open else "<details>"
    return f"{tag}<summary>{html.escape(title)}</summary>{content}</details>"


def _image(name: str, svg: bytes) -> str:
    return f'<img alt="plot: {html.escape(name)}" src="data:image/svg+xml;base64,{base64.b64encode(svg).decode()}">'


def _conditions(documents: Iterable[Figures]) -> str:
    """Render the machine and software versions, with one paragraph per distinct combination."""
    seen: dict[str, None] = {}
    for document in documents:
        rows = [(name, value) for part in ("machine", "versions") for name, value in document.get(part, {}).items()]
        seen["; ".join(f"{name} {value}" for name, value in rows if value not in ("", None))] = None
    return "".join(f"<p class='small'>{html.escape(text)}</p>" for text in seen)


def _section(document: Figures) -> str:
    """Render the detailed result tables of one document."""
    workload = str(document["workload"])
    results = document["results"]
    command, finished = (html.escape(str(document[name])) for name in ("command", "finished"))
    blocks = [f"<p class='small'><code>{command}</code>, finished {finished}</p>{_table(results, _RESULT)}"]
    rows = [{**record, **part} for record in results for part in record.get("parts", [])]
    if rows:
        blocks.append(_table(rows, {"contention": _CONTENTION, "work": _STEP}.get(workload, _PART)))
    blocks += [_table(record["drift"], _DRIFT) for record in results if record.get("drift")]
    blocks += [
        _table(record[rows], (("what", at("what")), ("figure", at("figure"))))
        for record in results
        for rows in ("resize", "room", "snapshot")
        if rows in record
    ]
    if any(record.get("disturbed") for record in results):
        blocks.append("<p class='small'>* Other programs used more than 5 % of the CPU time in every attempt.</p>")
    return "".join(blocks)


def _table(rows: Sequence[Figures], columns: Sequence[tuple[str, Cell]]) -> str:
    """Render records as a table.  Leave out empty columns, and move settings that all rows share into a note."""
    shown = [(name, [cell(row) for row in rows]) for name, cell in columns]
    alike = [(name, cells[0]) for name, cells in shown if name in _SETTINGS and len(rows) > 1 and len(set(cells)) == 1]
    shown = [(name, cells) for name, cells in shown if any(cells) and name not in dict(alike)]
    in_all = html.escape(", ".join(f"{name} {text}" for name, text in alike if text))
    head = "".join(f"<th>{html.escape(name)}</th>" for name, _ in shown)
    lines = []
    for index in range(len(rows)):
        lines.append("".join(_cell(cells[index]) for _, cells in shown))
    table = f"<div class='wide'><table><tr>{head}</tr>{''.join(f'<tr>{line}</tr>' for line in lines)}</table></div>"
    return f"<p class='small'>In all rows: {in_all}.</p>{table}" if in_all else table


def _cell(text: str) -> str:
    kind = "" if not text or text[0].isdigit() else ' class="text"'
    return f"<td{kind}>{html.escape(text)}</td>"


def shown(value: Any) -> str:
    """Format a value for a table cell.  Larger numbers get fewer decimals, and None becomes an empty string."""
    if value is None or value == "":
        return ""
    if isinstance(value, bool | str):
        return str(value)
    digits = decimals_for(value)
    if digits and value == int(value):
        digits = 0
    return f"{value:,.{digits}f}"


def at(*path: str) -> Cell:
    """Return a function that formats the value at a path of nested keys in a result record."""

    def cell(record: Figures) -> str:
        value: Any = record
        for name in path:
            value = value.get(name) if isinstance(value, Mapping) else None
        return shown(value)

    return cell


def _ops_per_s(record: Figures) -> str:
    return shown(record["ops_per_s"]) + ("*" if record.get("disturbed") else "")


def _range(record: Figures) -> str:
    values = [run["ops_per_s"] for run in record.get("runs", []) if "ops_per_s" in run]
    return f"{shown(min(values))} - {shown(max(values))}" if len(values) > 1 else ""


_SETTINGS: Final = frozenset(
    {"workload", "variant", "operation", "cluster", "clients", "connections", "durability", "contents"}
)
"""Columns that move into a note above the table if all rows have the same value."""
_COSTS: Final = (
    ("p50 us", at("latency_us", "p50")),
    ("p99", at("latency_us", "p99")),
    ("server us", at("server_cpu_us_per_request", "max")),
    ("client us", at("client_cpu_us_per_op")),
    ("bytes/op", at("wire_bytes_per_op")),
    ("trips/op", at("round_trips_per_op")),
    ("updates/trip", at("updates_per_round_trip")),
)
_RATIOS: Final = (
    ("of passthrough", at("share_of_passthrough")),
    ("of directory", at("share_of_directory")),
    ("of async durability", at("share_of_async")),
    ("of PBFT", at("share_of_pbft")),
    ("of ganesha", at("share_of_ganesha")),
    ("of a mount", at("share_of_fuse")),
    ("speedup", at("speedup")),
    *((name, at(name)) for name in ("figure", "unit", "ratio")),
)
_STEP: Final = (
    *((name, at(name)) for name in ("variant", "b", "fault", "durability", "operation", "seconds")),
    *_RATIOS,
    *_COSTS,
)
_RESULT: Final = (
    *((name, at(name)) for name in ("workload", "variant", "attackers", "work", "operation", "size", "cluster")),
    *((name, at(name)) for name in ("b", "t", "fault", "clients", "connections", "durability", "contents")),
    ("ops/s", _ops_per_s),
    ("range", _range),
    ("added ms", at("added_ms")),
    ("of goodput alone", at("goodput_share")),
    *_RATIOS,
    ("stall ms", at("stall_ms")),
    ("lies", at("lies")),
    ("lies about blocks", at("block_lies")),
    *_COSTS,
    ("projected ops/s", at("projected_ops_per_s")),
)
_PART: Final = (*((name, at(name)) for name in ("b", "size", "operation", "type", "objects")), *_COSTS)
_DRIFT: Final = (
    ("what", at("what")),
    ("second sixth", at("second")),
    ("last sixth", at("last")),
    ("ratio", at("ratio")),
)
_CONTENTION: Final = (
    ("operation", at("operation")),
    ("contending", at("contending_clients")),
    *((f"{kind}, mean us", at(kind, "mean")) for kind in ("isolated", "contending", "shared")),
    *((f"{kind}, p99", at(kind, "p99")) for kind in ("isolated", "contending", "shared")),
    ("trips/op", at("round_trips_per_op")),
    ("repairs/op", at("repairs_per_op")),
)


def _meanings() -> str:
    return f"<dl>{''.join(f'<dt>{name}</dt><dd>{html.escape(text)}</dd>' for name, text in MEASURED.items())}</dl>"
