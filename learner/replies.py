"""Turns an exception in one of the daemon's commands into a reply, with or without PyTorch.

A LearnerError becomes a `Failed` reply with its advice. Any other exception is a bug in gossipd:
its traceback goes to the log, never into the reply.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING

from gossipd.messages import Message
from learner.errors import LearnerError, explaining_gpu_memory
from learner.protocol import messages
from learner.protocol.channel import ChannelClosed, Received

if TYPE_CHECKING:
    from learner.session import Answer

logger = logging.getLogger("learner")

LESS_MEMORY = (
    'set learner.device = "cpu", or submit the job with a smaller training.batch_size, with'
    ' training.precision = "bf16" or with a smaller model'
)


def reply_to(
    command: messages.Message,
    payload: Received,
    carry_out: Callable[[messages.Message, Received], Answer],
) -> Answer:
    """Carry out a command, and return the reply and its payload."""
    try:
        with explaining_gpu_memory(LESS_MEMORY):
            return carry_out(command, payload)
    except ChannelClosed:  # the daemon has gone, so nobody would get a reply
        raise
    except LearnerError as error:
        if error.__cause__ is not None:
            logger.info("%s failed", type(command).__name__, exc_info=error)
        return messages.Failed(error.kind, error.message, error.reason_code), memoryview(b"")
    except Exception as error:
        logger.exception("bug while carrying out %s", type(command).__name__)
        text = f"{type(command).__name__}: {type(error).__name__}: {error}"
        return messages.Failed(
            "bug", Message(f"{text[:300]} (the traceback is in the log)")
        ), memoryview(b"")
