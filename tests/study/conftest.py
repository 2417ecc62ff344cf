"""The study's tests run daemons in memory and commands, with the fixtures of the core's tests."""

from tests.cli.conftest import ctl, daemon, data_dir, environment, serve, status, train_status
from tests.daemon.conftest import clock, peers, pytest_pyfunc_call, seldom_heartbeats, small_job

__all__ = [
    "clock", "ctl", "daemon", "data_dir", "environment", "peers", "pytest_pyfunc_call",
    "seldom_heartbeats", "serve", "small_job", "status", "train_status",
]  # fmt: skip
