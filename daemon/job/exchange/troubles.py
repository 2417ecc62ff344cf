"""Names the members that keep disturbing the exchanges of a plan, with the reason."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from daemon.job.state.local_peer import MAX_NAMED, LocalPeer
from gossipd.messages import NO_MESSAGE, Message
from learner.job.forms import WholeForJoint
from learner.job.group_plan import Decision

# A trouble is named when it has lasted this many exchanges. A healthy member that was away needs up
# to three to become a holder again.
LASTING = 5
RESTART = "its owner should restart gossipd, and check that machine's memory and line"
WRONG_ROUND = "{} names rounds that it cannot be in, so exchanges do not wait for it"
WRONG_TIMES = "{} reports a slowness that no partner has seen, so the plan ignores its times"
DIFFERS = "{} keeps losing the joint model on which the others agree, so it is left out for now"
MISSES = "{} trains, but keeps missing the exchanges of the others"
TIE = "the joint models of {} keep differing, with no majority, so whole models are sent"
TIE_REMEDY = "one of these machines or lines is faulty; their owners should restart gossipd"
NO_LINK = "{} have no link to each other, so they do not mix, and a plan cannot compress"
LINK_REMEDY = "open the port of one of them, or add a relay: gossipd manual relays"


class Troubles:
    """Counts for how many successive exchanges each trouble has lasted."""

    def __init__(self, local: LocalPeer) -> None:
        self._local = local
        self._lasted = Counter[Message]()
        # Two counts for each member, since it was last a holder: the exchanges in which its model
        # differed from the joint one, and the other exchanges that it missed although it trained.
        self._differed = Counter[str]()
        self._missed = Counter[str]()
        self.warning = NO_MESSAGE

    def add(
        self,
        decision: Decision,
        *,
        training: Collection[str],
        wrong_rounds: Collection[str],
        unlinked: Collection[tuple[str, str]],
    ) -> None:
        """Update `warning` with one exchange. The members `training` have begun a turn since the
        last one. The links of the pairs `unlinked` are overdue, so these are named at once."""
        local = self._local
        troubles = [self._about(peer, WRONG_ROUND) for peer in sorted(wrong_rounds)]
        troubles += [self._about(peer, WRONG_TIMES) for peer in decision.disbelieved]
        if decision.form == WholeForJoint() and decision.partners:
            names = local.names_of([local.overlay.my_id, *decision.partners])
            troubles.append(Message(TIE.format(names), TIE_REMEDY))
        self._lasted = Counter({trouble: self._lasted[trouble] + 1 for trouble in troubles})

        lasting = [trouble for trouble, count in self._lasted.items() if count >= LASTING]
        for pair in unlinked:
            names = " and ".join(sorted(map(local.name_of, pair)))
            lasting.append(Message(NO_LINK.format(names), LINK_REMEDY))
        self._count_outsiders(decision, {*training} - {*wrong_rounds})
        for member in sorted(self._differed | self._missed):
            if self._differed[member] >= LASTING:
                lasting.append(self._about(member, DIFFERS))
            elif self._missed[member] >= LASTING:
                lasting.append(self._about(member, MISSES))
        lasting = lasting[:MAX_NAMED]
        remedies = dict.fromkeys(remedy for trouble in lasting for remedy in trouble.remedies)
        self.warning = Message("; ".join(trouble.text for trouble in lasting), *remedies)

    def _count_outsiders(self, decision: Decision, training: set[str]) -> None:
        """Update `_differed` and `_missed`.

        These counts need not be successive. A member without the joint model may drift out of step,
        so that its note is missing in some exchanges, and its counts must survive those.
        """
        agreement = decision.agreement
        if agreement is not None:
            differing = agreement.entrants | agreement.refused
            self._differed.update(differing)
            self._missed.update(training - differing)
        elif not decision.sits_out:
            self._differed.clear()
            self._missed.clear()
        for member in self._differed | self._missed:
            is_holder = agreement is not None and member in agreement.holders
            if is_holder or not self._local.overlay.members.is_live(member):
                del self._differed[member]
                del self._missed[member]
            elif (state := self._local.view.state(member)) and not state.life.takes_part:
                del self._missed[member]  # it no longer trains

    def _about(self, member: str, text: str) -> Message:
        return Message(text.format(self._local.name_of(member)), RESTART)
