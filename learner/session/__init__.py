"""One job in one peer's learner.

Start reading at `commands`, which has the `Session`, with a method for each command of the daemon.
It does the work of a round itself, and passes other commands on: `joining` copies models between
peers, and `files` writes and reads them. They share the `LocalModel`. `pauses` lets other commands
run during long work.

The object `exchange` encodes, decodes and mixes the messages (`learner.exchange.interface`).
`trained` counts the rounds that have trained a model, in this run and in the earlier runs that it
continues.
"""

from learner.exchange.interface import NO_PAYLOAD, Answer
from learner.session.commands import Session
from learner.session.pauses import PAUSE_EVERY_S, Pause

__all__ = ["NO_PAYLOAD", "PAUSE_EVERY_S", "Answer", "Pause", "Session"]
