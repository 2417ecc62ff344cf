"""The control API's methods as a client gets them, without a server."""

from daemon.api.methods import table


def method_table(node=None, job=None):
    return table(node, job, None)
