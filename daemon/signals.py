"""Handles the signals that stop a daemon or reload its configuration.

Each signal is first entered into the audit log.
"""

from __future__ import annotations

import logging
import os
import signal

import trio

from daemon.config.loading import reloaded
from daemon.control.auditing import note, note_policy
from daemon.node import Node
from gossipd.system.signals import RELOAD, STOP, stop_with_console

log = logging.getLogger("gossipd")


async def handle_signals(
    node: Node, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Stop on the first SIGTERM or SIGINT, and exit at once on the second. Reload the configuration
    on SIGHUP.
    """
    stop_with_console()
    with trio.open_signal_receiver(*STOP, *RELOAD) as signals:
        task_status.started()
        # `node.stopping` would not do: `gossipd run` may have stopped the daemon through the API,
        # and a batch scheduler's first SIGTERM after that must not interrupt the saving.
        was_signalled = False
        async for number in signals:
            await note(node.config.data_dir, "signal", name=signal.Signals(number).name)
            if number in RELOAD:
                await _reload(node)
                continue
            if was_signalled:
                os._exit(128 + number)
            was_signalled = True
            log.info(
                "leaving after %s: the model is saved first; a second signal exits at once",
                signal.Signals(number).name,
            )
            node.stop()


async def _reload(node: Node) -> None:
    """Read and apply the configuration again. Changes of settings that protect the data
    are written to the audit log before they take effect.
    """
    config = node.read_config_again()
    if config is not None:
        effective_config, _ = reloaded(node.config, config)
        await note_policy(effective_config, node.config)
        node.reload(config)
