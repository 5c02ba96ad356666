"""Broken handling of host names with several addresses."""

from qunfs.admin.health import replicas
from qunfs.net.addresses import own_addresses
from qunfs.net.dialling import Dial
from qunfs.net.listeners import TcpListeners
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "qunfs/net/listeners.py"
TESTS = "tests/net/test_addresses.py"


@mutant("a client tries each address", WHERE, f"{TESTS}::test_many_addresses_take_few_descriptors")
def waits_for_a_silent_address() -> None:
    """The other addresses are tried only when the first has failed."""
    returns(Dial.try_all, None)


@mutant("a server listens on all its addresses", WHERE, f"{TESTS}::test_a_server_listens_on_all_its_own_addresses")
def listens_on_one_address() -> None:
    """A server binds only the first address of its name."""
    wrap(own_addresses, lambda original, host: original(host)[:1])


@mutant("a name's address may change", WHERE, f"{TESTS}::test_a_server_follows_its_name_but_always_keeps_an_address")
def keeps_its_first_address() -> None:
    """A server resolves its name only when it starts."""
    returns(TcpListeners._look_up, None)


@mutant(
    "a slow name lookup is not a server's fault",
    "docs/reference/troubleshooting.md, a server takes no part",
    "tests/admin/health/test_name_service.py::test_a_dead_name_service_is_blamed_on_this_machine",
)
def blames_the_servers() -> None:
    """Status calls the cluster down although it could ask no server."""
    returns(replicas.require_name_service, None)
