"""An import contract for the tests.  import-linter's own wildcards cannot match part of a name."""

from importlinter import Contract, ContractCheck, output


class NoImportsOfTests(Contract):
    """The rule that nothing imports a ``test_*`` or ``conftest`` module."""

    def check(self, graph, verbose):
        found = sorted(
            f"{importer} -> {module}"
            for module in graph.find_descendants("tests")
            if module.rpartition(".")[2].startswith(("test_", "conftest"))
            for importer in graph.find_modules_that_directly_import(module)
        )
        return ContractCheck(kept=not found, metadata={"found": found})

    def render_broken_contract(self, check):
        for line in check.metadata["found"]:
            output.print_error(f"{line}: move what it needs to a helper module")
