"""qunfs: a Byzantine-fault-tolerant NFSv3 metadata service on the Query/Update protocol.

    measuring              bench
    entry points           cli, daemons, api
    operating a cluster    admin, maintenance
    front ends             fuse_client, nfsd
    clients and servers    client, server
    support                host, cluster, net, base
    procedures             nfs
    objects                objects, registers
    Query/Update           protocol

A package imports only from packages that come later in this table, which docs/internals/architecture.md explains.
Below the layers, ``native`` loads compiled code in place of the sources, and ``bounded_dict`` has the class for
caches.  In a checkout, ``bench``, ``fuse_client`` and ``server`` are symbolic links to the folders beside this
package.

docs/reference/api.md describes the public API.  Each of its names is imported on first use.
"""

from importlib import import_module as _import_module
from typing import TYPE_CHECKING

from qunfs import native
from qunfs.base import release

__version__ = release.version()

native.install()

__all__ = [
    "ROOT",
    "Client",
    "Cluster",
    "Credentials",
    "MethodError",
    "ObjectType",
    "OperationRefused",
    "OutcomeUnknown",
    "QunfsError",
    "Registers",
    "State",
    "Unsettled",
    "connect",
    "create_cluster",
    "load_cluster",
    "open_registers",
    "start_cluster",
    "stop_cluster",
]

if TYPE_CHECKING:
    from qunfs.api.client import Client, connect
    from qunfs.api.clusters import start_cluster, stop_cluster
    from qunfs.api.own_types.object_type import MethodError, ObjectType, State
    from qunfs.api.registers import open_registers
    from qunfs.client.driver.registers import Registers
    from qunfs.cluster import Cluster
    from qunfs.cluster import create as create_cluster
    from qunfs.cluster import load as load_cluster
    from qunfs.objects.ids import ROOT
    from qunfs.protocol.model.errors import OperationRefused, OutcomeUnknown, QunfsError
    from qunfs.protocol.model.operation import Credentials
    from qunfs.registers.client import Unsettled
else:  # Hidden from type checkers, which would accept any misspelled name if they saw __getattr__.
    _DEFINED_IN = {
        "ROOT": "objects.ids.ROOT",
        "Client": "api.client.Client",
        "Cluster": "cluster.Cluster",
        "Credentials": "protocol.model.operation.Credentials",
        "MethodError": "api.own_types.object_type.MethodError",
        "ObjectType": "api.own_types.object_type.ObjectType",
        "OperationRefused": "protocol.model.errors.OperationRefused",
        "OutcomeUnknown": "protocol.model.errors.OutcomeUnknown",
        "QunfsError": "protocol.model.errors.QunfsError",
        "Registers": "client.driver.registers.Registers",
        "State": "api.own_types.object_type.State",
        "Unsettled": "registers.client.Unsettled",
        "connect": "api.client.connect",
        "create_cluster": "cluster.create",
        "load_cluster": "cluster.load",
        "open_registers": "api.registers.open_registers",
        "start_cluster": "api.clusters.start_cluster",
        "stop_cluster": "api.clusters.stop_cluster",
    }

    def __getattr__(name: str) -> object:
        if name not in _DEFINED_IN:
            raise AttributeError(f"module 'qunfs' has no attribute {name!r}")
        module, _, attribute = _DEFINED_IN[name].rpartition(".")
        globals()[name] = getattr(_import_module(f"qunfs.{module}"), attribute)
        return globals()[name]

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
