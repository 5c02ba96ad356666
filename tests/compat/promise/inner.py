"""Compare every public name, member and parameter of a release with today's code and its adapters."""

import re
from functools import cache, partial
from importlib import import_module

from qunfs.compat import old_methods
from qunfs.compat.old_names import ADAPTED, FALLBACKS, KEYWORDS
from tests.compat.promise import names, signatures


def broken(calls):
    """Return, by dotted name, how the recorded calls and members differ.  Missing top-level names are left out."""
    for adapters in ("old_io", "old_handlers"):  # These add members to classes, so the order of tests would matter.
        import_module(f"qunfs.compat.{adapters}")
    found = {}
    for module, lines in calls.items():
        for name, was in lines.items():
            top = re.match(r"\w+", name)[0]
            is_adapted = f"qunfs.{module.removeprefix('qunfs.')}.{name}" in ADAPTED  # test_old_calls.py calls these.
            if not is_adapted and (today := _today(module, top)) and (faults := _faults(name, was, top, *today)):
                found[f"{module}.{name}".replace(" unpacks to", "[:]")] = faults
    return found


@cache
def _today(module, name):
    if any(names.missing({module: name})):
        return None
    thing = getattr(import_module(module), name)
    thing = getattr(thing, "_new", thing) if type(thing).__name__ == "_OldClass" else thing
    lines = (
        {name: "def" + signatures.parameters_of(thing)}
        if isinstance(thing, partial)
        else signatures.describe(name, thing)
    )
    return thing, {key: signatures.without_values(line) for key, line in lines.items()}


def _faults(name, was, top, thing, lines):
    if was == lines.get(name) or (was == "value" and name in lines):
        return []
    forms = [lines]
    for owner in getattr(thing, "__mro__", [thing]):
        key = f"{owner.__module__}:{getattr(owner, '__name__', '')}{name.removeprefix(top)}"
        renamed = KEYWORDS.get(key) or KEYWORDS.get(f"{key}.__init__") or KEYWORDS.get(f"{key}.__new__", {})
        for old, new in renamed.items():
            was = re.sub(rf"\b{old}\b", new, was)
        if key in FALLBACKS and name in lines:
            line = signatures.describe(name, getattr(old_methods, FALLBACKS[key]))[name]
            forms.append({name: signatures.without_values(re.sub(r"\(self\b,?", "(", line))})
    return min((list(signatures.breaks({name: was}, form)) for form in forms), key=len)
