"""Helpers that make the writes of an NFS server fail."""

import os

from qunfs.protocol.model.errors import OperationGivenUp


def failing(number):
    def fail(*_arguments):
        raise OSError(number, os.strerror(number))

    return fail


async def give_up():
    raise OperationGivenUp
