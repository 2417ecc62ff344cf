"""Adds `--job NAME` to the gossipctl commands in a message for the owner. No other module does
that.

Without it, `gossipctl job approve` means the network's first job, whichever job the advice was
about. Advice is written without the flag. It gets it where it leaves a job: in the job's state and
events, its headline, its findings and the errors of its methods.
"""

from __future__ import annotations

import re
from dataclasses import replace

from gossipd.messages import Message
from gossipd.system import shell

# A whole command, so that a quoted argument stays as it is: a peer may have chosen that word.
COMMAND = re.compile(r"""gossipctl((?: (?!gossipctl )(?:[\w-]+|(?:'[^']*'|"[^"]*")+))+)""")
# The commands whose effect or output depends on the job.
ABOUT_ONE_JOB = re.compile(
    r" (job (?!add|join|leave|list|remove)|(allow|block|compare|data|disallow|doctor|events"
    r"|landscape|metrics|model|predict|privacy|report|results|sites|status|train|unblock|validate"
    r"|verify|wait)\b)"
)


def text_with_job(text: str, name: str) -> str:
    """Add `--job` to the commands about a job that lack it. The name '' changes nothing."""

    def rewritten(command: re.Match[str]) -> str:
        if not ABOUT_ONE_JOB.match(command[1]):
            return command[0]
        return f"gossipctl --job {shell.quote(name)}{command[1]}"

    return COMMAND.sub(rewritten, text) if name else text


def with_job(message: Message, name: str) -> Message:
    """As `text_with_job`, for the terminal's wording of a message."""
    if not name:
        return message
    remedies = [
        replace(remedy, terminal=text_with_job(remedy.terminal, name))
        for remedy in message.remedies
    ]
    text = text_with_job(message.text, name)
    return Message(text, *remedies, page=message.page, field=message.field)
