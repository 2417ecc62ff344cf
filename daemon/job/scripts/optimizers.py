"""Compares the optimizer settings of the peers' scripts, and warns if they differ.

Otherwise a run could silently train with different hyperparameters at different peers. The leader
tells all members its script's settings, in a notice on the topic OPTIMIZER. Every other member
compares its own settings with these, and announces only the settings that differ.

Rules kept here:
- a member whose optimizer agrees sends nothing. In a private job, a member that differs sends the
  names of the settings, but not their values, which its owner may have tuned on the records;
- only settings that both optimizers have are compared, because releases of PyTorch add some;
- a difference is a warning, not a refusal: owners may want it.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping

import trio

from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner
from daemon.job.state.local_peer import MAX_NAMED, LocalPeer
from daemon.job.state.topics import DEFAULTS, OPTIMIZER
from gossipd.printable import printable
from learner.protocol.messages import ScriptTold, TellScript

Settings = Mapping[str, str]  # an optimizer's settings as texts, such as {"lr": "0.1"}

# How often the script's settings are read again. Another script may replace the script between two
# rounds, without any event.
ASK_S = 1.0
# These choose an implementation for the owner's device, and do not change what a step computes.
OF_DEVICE = ("foreach", "fused", "capturable", "differentiable")
# With these limits, the settings fit into a notice.
MAX_SETTINGS = 24
MAX_NAME = 40  # characters
MAX_VALUE = 300  # characters; enough for the learning rates of 25 parameter groups
WITHHELD = ""  # sent in place of a value in a private job
# Matches a number such as 0.01 or 1e-3, unless it is part of a word or of a version number.
NUMBER = re.compile(r"(?<![\w.])\d+(\.\d*)?(e[-+]?\d+)?(?![\w.])")
REMEDY = (
    "A script's own flags and edits reach no other owner. To give all the same values, declare them"
    " with gossipd.config (gossipd manual guide/experiments)"
)


class OptimizerCheck:
    """The comparison in one run of scripts."""

    def __init__(
        self, local: LocalPeer, learner: Learner, notices: Notices, posted: PostedJob
    ) -> None:
        self._local = local
        self._learner = learner
        self._notices = notices
        self._run = posted.run
        self._signer = posted.brief()["author"]
        self._is_private = posted.job.privacy.active
        self.script = ScriptTold()
        """The learner's last description of the script, which other checks read too."""
        self._own: Settings | None = None  # None while no script is attached
        self._asked_at = -math.inf
        # The inputs of the last comparison: this script's settings, and the notices' change count.
        self._compared: tuple[Settings | None, int] = (None, -1)
        self._warning = ""

    def on_new_script(self) -> None:
        """Make the next call of `warning` read the settings again."""
        self._asked_at = -math.inf

    async def warning(self) -> str:
        """Publish this peer's notice, and return the warning for this peer's script, or ''. Raises
        LearnerDied.
        """
        if trio.current_time() >= self._asked_at + ASK_S:
            self._asked_at = trio.current_time()
            # An empty instruction asks for nothing. The reply has the settings of the optimizer.
            reply, _ = await self._learner.call(TellScript(""), ScriptTold)
            self.script = reply
            self._own = comparable(reply.optimizer) if reply.is_attached else None
        inputs = (self._own, self._notices.version(OPTIMIZER.name))
        if inputs != self._compared:
            self._compared = inputs
            self._warning = "" if self._own is None else self._compare(self._own)
        return self._warning

    def _compare(self, own: Settings) -> str:
        me = self._local.overlay.my_id
        leader = self.leader()
        by_member = {
            peer: comparable(settings)
            for peer, settings in self._notices.read(OPTIMIZER, self._run).items()
        }
        by_member[me] = own
        # The leader's settings; empty until its notice has arrived, so that nothing differs.
        reference = by_member.pop(leader, {})
        differing = {peer: differences(settings, reference) for peer, settings in by_member.items()}
        shared = own if me == leader else differing[me]
        if self._is_private and me != leader:
            shared = dict.fromkeys(shared, WITHHELD)
        self._notices.publish(OPTIMIZER, dict(shared) or None, run=self._run, at_once=True)
        differences_by_name = {
            self._name_of(peer): settings for peer, settings in differing.items() if settings
        }
        if not differences_by_name:
            return ""
        return in_words(differences_by_name, self._name_of(leader), reference)

    def leader(self) -> str:
        """Return the leader's id.

        In a network without certificates, a job has no signer. The leader is then found as the only
        member that announces the settings that gossipd has chosen, on the topic DEFAULTS.
        """
        announcers = (notice.peer for notice in self._notices.of_all(DEFAULTS.name, self._run))
        return self._signer or next(announcers, "")

    def _name_of(self, peer: str) -> str:
        return "this script" if peer == self._local.overlay.my_id else self._local.name_of(peer)


def comparable(settings: Settings) -> Settings:
    """Return the settings that are compared, as short printable texts.

    Numbers are normalized, so that equal numbers read the same: 0 and 0.0, or a float32 and a
    float64.
    """
    names = [name for name in settings if name not in OF_DEVICE][:MAX_SETTINGS]
    texts = {}
    for name in names:
        value = NUMBER.sub(lambda number: f"{float(number[0]):.6g}", settings[name])
        texts[printable(name)[:MAX_NAME]] = printable(value)[:MAX_VALUE]
    return texts


def differences(settings: Settings, reference: Settings) -> Settings:
    """Return the entries of `settings` that differ from the leader's, which are `reference`."""
    return {name: value for name, value in settings.items() if reference.get(name, value) != value}


def in_words(differing: Mapping[str, Settings], leader: str, reference: Settings) -> str:
    """Say which members, by name, have other settings than the job's `leader`."""
    members = sorted(differing)
    clauses = [f"{member} has {_listed(differing[member])}" for member in members[:MAX_NAMED]]
    if len(members) > MAX_NAMED:
        clauses.append(f"{len(members) - MAX_NAMED} more differ too")
    names = {name for member in members[:MAX_NAMED] for name in differing[member]}
    leader_settings = {name: value for name, value in reference.items() if name in names}
    return (
        f"the owners' optimizers differ: {'; '.join(clauses)}, but {leader} has"
        f" {_listed(leader_settings)}. {REMEDY}"
    )


def _listed(settings: Settings) -> str:
    """List settings in words: 'lr 0.1 and momentum 0.9', or 'another lr' for a withheld value."""
    return " and ".join(
        f"another {name}" if value == WITHHELD else f"{name} {value}"
        for name, value in settings.items()
    )
