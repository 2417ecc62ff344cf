"""Names the members that keep disturbing the exchanges of a plan, with the reason.

A member is named for its arithmetic only on evidence: it has got another joint model from the same
results. Missed exchanges are no evidence, because a healthy member misses them too.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping

from daemon.job.state.local_peer import MAX_NAMED, LocalPeer
from gossipd.messages import NO_MESSAGE, Message

LASTING = 5  # a wrong note is named when it has come in this many successive exchanges
# Two processors may round the momentum's factor differently, about once in 10,000 exchanges.
MIN_DIFFERENCES = 2
RESTART = "its owner should restart gossipd, and check that machine's memory"
WRONG_ROUND = "{} names rounds that it cannot be in, so exchanges do not wait for it"
WRONG_TIMES = "{} reports a slowness that no partner has seen, so the plan ignores its times"
DIFFERS = "{} keeps computing another joint model than the others, from the same results"
TIE = "{} keep computing different joint models from the same results"
TIE_REMEDY = "one of these machines is faulty; their owners should restart gossipd"
NO_LINK = "{} have no link to each other, which slows the exchanges down"
LINK_REMEDY = "open the port of one of them, or add a relay: gossipd manual relays"


class Troubles:
    """Counts for how many successive exchanges each trouble has lasted."""

    def __init__(self, local: LocalPeer) -> None:
        self._local = local
        self._lasted = Counter[Message]()
        # By neighbour: this peer's heads in place of which it has got others, since they agreed.
        self._differences: defaultdict[str, set[str]] = defaultdict(set)
        self._has_agreed = False  # whether any neighbour has, in the last comparison
        self.warning = NO_MESSAGE

    def compare(self, comparisons: Mapping[tuple[str, str], bool]) -> None:
        """Take whether neighbours have got the same heads as this peer, by neighbour and head."""
        for (peer, head), is_same in comparisons.items():
            if is_same:
                self._differences.pop(peer, None)
            else:
                self._differences[peer].add(head)
        if comparisons:
            self._has_agreed = any(comparisons.values())

    def add(
        self,
        *,
        unlinked: Collection[tuple[str, str]],
        wrong_rounds: Collection[str] = (),
        wrong_times: Collection[str] = (),
    ) -> None:
        """Update `warning` with one exchange. The links of the pairs `unlinked` are overdue, so
        these are named at once."""
        local = self._local
        troubles = [self._about(peer, WRONG_ROUND) for peer in sorted(wrong_rounds)]
        troubles += [self._about(peer, WRONG_TIMES) for peer in wrong_times]
        self._lasted = Counter({trouble: self._lasted[trouble] + 1 for trouble in troubles})

        lasting = [trouble for trouble, count in self._lasted.items() if count >= LASTING]
        for pair in unlinked:
            names = " and ".join(sorted(map(local.name_of, pair)))
            lasting.append(Message(NO_LINK.format(names), LINK_REMEDY))
        lasting = [*self._faulty(), *lasting][:MAX_NAMED]
        remedies = dict.fromkeys(remedy for trouble in lasting for remedy in trouble.remedies)
        self.warning = Message("; ".join(trouble.text for trouble in lasting), *remedies)
        local.progress.time_use.trouble = str(self.warning)

    def _faulty(self) -> list[Message]:
        """Of two peers that differ, the faulty one is that with which no third one agrees."""
        local = self._local
        me = local.overlay.my_id
        differing = sorted(
            peer
            for peer, heads in self._differences.items()
            if len(heads) >= MIN_DIFFERENCES and local.overlay.members.is_live(peer)
        )
        if self._has_agreed or not differing:
            return [self._about(peer, DIFFERS) for peer in differing]
        if len(differing) > 1:
            return [self._about(me, DIFFERS)]
        return [Message(TIE.format(local.names_of([me, *differing])), TIE_REMEDY)]

    def _about(self, member: str, text: str) -> Message:
        return Message(text.format(self._local.name_of(member)), RESTART)
