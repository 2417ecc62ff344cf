"""The control API's methods as a client gets them, without a server."""

from types import SimpleNamespace

from daemon.api.methods import MethodTable


def method_table(node=None, job=None):
    job = job or SimpleNamespace()
    if not hasattr(job, "id"):
        job.id = ""  # a stand-in for the first job
    return MethodTable(node, job)
