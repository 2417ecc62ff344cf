"""Adds the option `--job NAME` to the gossipctl commands that a message suggests to the user.

Without the option, a command such as `gossipctl job approve` means the peer's default job
(`Catalogue.usual`), whichever job the advice was about.

All advice is written without the option. Only this module adds it, when the text leaves its job: in
the job's state, events and status, in the doctor's results, and in the errors of API methods.
"""

from __future__ import annotations

import re
from dataclasses import replace

from gossipd.messages import Message
from gossipd.system import shell

# Matches a whole command, including its quoted arguments. So a quoted argument is never changed,
# even if it contains "gossipctl": another peer may have chosen that text as its name.
COMMAND = re.compile(r"""gossipctl((?: (?!gossipctl )(?:[\w-]+|(?:'[^']*'|"[^"]*")+))+)""")
# The commands whose effect or output depends on the job.
ABOUT_ONE_JOB = re.compile(
    r" (job (?!add|join|leave|list|remove)|(allow|block|compare|data|disallow|doctor|events"
    r"|landscape|metrics|model|predict|privacy|report|results|sites|status|train|unblock|validate"
    r"|verify|wait)\b)"
)


def text_with_job(text: str, name: str) -> str:
    """Add `--job` with the job's `name` to each command in `text` that depends on the job. If
    `name` is '', nothing changes.
    """

    def rewritten(command: re.Match[str]) -> str:
        if not ABOUT_ONE_JOB.match(command[1]):
            return command[0]
        return f"gossipctl --job {shell.quote(name)}{command[1]}"

    return COMMAND.sub(rewritten, text) if name else text


def with_job(message: Message, name: str) -> Message:
    """Like `text_with_job`, for a `Message`. Only its wording for the terminal changes, because the
    page shows no commands.
    """
    if not name:
        return message
    remedies = [
        replace(remedy, terminal=text_with_job(remedy.terminal, name))
        for remedy in message.remedies
    ]
    text = text_with_job(message.text, name)
    return Message(text, *remedies, page=message.page, field=message.field)
