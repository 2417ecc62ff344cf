"""Records the code of each owner's script, and finds out whose differs from the leader's.

A script may have a short password in it, so no member gets a hash against which it could try
guesses. The comparison is blinded (`daemon.job.scripts.blinding`), in notices on the topic CODE:

1. each member publishes its keyed hash (`daemon.job.state.run_code`), and its blinded digest;
2. the leader answers each member's blinded digest;
3. each member publishes whether its code equals the leader's.

Each answer lets a member test one guess of the leader's whole code, and each verdict lets the
leader test one of the member's. So a run has at most MAX_COMPARISONS for each member.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.scripts.blinding import Blinder
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import ComparedCode
from daemon.job.state.run_code import MAX_EDITS, OwnerCode, code_key, keyed_hash, read_run_code
from daemon.job.state.topics import CODE
from overlay.identity.ids import short

MAX_COMPARISONS = 3  # enough for two edits or restarts within a run
POINT_START = 8  # so many characters of a blinded digest name it in an answer


@dataclass(slots=True)
class CodeComparison:
    """One member's part in the comparison of one run. No I/O."""

    run: str
    blinder: Blinder = field(default_factory=Blinder)
    # At the leader, by member: the blinded digests that it has answered.
    answered: dict[str, set[str]] = field(default_factory=dict)
    # At another member, by its own and the leader's blinded digest: whether they are equal.
    verdicts: dict[tuple[str, str], bool] = field(default_factory=dict)

    def own_notice(self, digest: str, keyed: str) -> ComparedCode:
        """Return the notice of the first step."""
        return ComparedCode(keyed, self.blinder.blind(self.run, digest))

    def with_answers(self, own: ComparedCode, others: dict[str, ComparedCode]) -> ComparedCode:
        """Return the leader's notice. `others` has the other members' notices, by their ids."""
        answers = {}
        for peer, other in sorted(others.items()):
            points = self.answered.setdefault(peer, set())
            if len(points) < MAX_COMPARISONS:
                points.add(other.point)
            if other.point in points:
                answers[_question(peer, other)] = self.blinder.tag(self.run, other.point)
        return msgspec.structs.replace(own, answers=answers)

    def with_verdict(self, own: ComparedCode, leaders: ComparedCode, *, me: str) -> ComparedCode:
        """Return another member's notice. It has no verdict until the leader has answered."""
        pair = own.point, leaders.point
        answer = leaders.answers.get(_question(me, own))
        if answer and pair not in self.verdicts and len(self.verdicts) < MAX_COMPARISONS:
            self.verdicts[pair] = answer == self.blinder.tag(self.run, leaders.point)
        if pair not in self.verdicts:
            return own
        return msgspec.structs.replace(own, leaders=leaders.hash, is_same=self.verdicts[pair])


def _question(peer: str, notice: ComparedCode) -> str:
    return f"{short(peer)} {notice.point[:POINT_START]}"


class CodeCheck:
    """Keeps the record of the current run's code at this peer."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard) -> None:
        self._local = local
        self._notices = notices
        self._board = board
        self._comparison = CodeComparison("")
        self._own: ComparedCode | None = None  # for the run of `_comparison`
        self._seen: object = None  # the inputs of the last `_update`

    def on_attached(self, run: str, digest: str) -> None:
        """Record that this peer's script trains the current run with this code. Raises
        StoreFailed."""
        keyed = keyed_hash(self._local.store, digest)
        record = read_run_code(self._local.run_table, [run])
        record.own = [*(own for own in record.own if own != keyed), keyed][-MAX_EDITS:]
        self._local.run_table.put({code_key(run): msgspec.json.encode(record).decode()})
        if self._comparison.run != run:
            self._comparison = CodeComparison(run)
        self._own = self._comparison.own_notice(digest, keyed)
        self._local.touch()

    async def keep(self) -> None:
        """Take part in the comparison, and store its results, until cancelled."""
        while True:
            posted = self._board.posted
            inputs = posted and posted.run, self._own, self._notices.version(CODE.name)
            if posted is not None and inputs != self._seen and not self._notices.is_large_network:
                self._seen = inputs
                leader = posted.brief()["author"] or ""
                self._publish(posted.run, leader)
                self._store(posted.run, leader)
            await self._local.news()

    def _publish(self, run: str, leader: str) -> None:
        if self._own is None or self._comparison.run != run:
            return
        me = self._local.overlay.my_id
        others = self._notices.read(CODE, run)
        others.pop(me, None)
        notice = self._own
        if leader == me:
            notice = self._comparison.with_answers(notice, others)
        elif leader in others:
            notice = self._comparison.with_verdict(notice, others[leader], me=me)
        self._notices.publish(CODE, notice, run=run, at_once=True)  # a run may last only a second

    def _store(self, run: str, leader: str) -> None:
        notices = self._notices.read(CODE, run)
        record = read_run_code(self._local.run_table, [run])
        owners = dict(record.owners)
        for peer, notice in notices.items():
            is_compared = leader in notices and notice.leaders == notices[leader].hash
            if peer == leader:
                owners[peer] = OwnerCode(notice.hash, is_leaders=True)
            elif is_compared:
                owners[peer] = OwnerCode(notice.hash, is_leaders=notice.is_same)
            else:
                owners[peer] = OwnerCode(notice.hash)
        if owners != record.owners:
            record.owners = owners
            self._local.run_table.put({code_key(run): msgspec.json.encode(record).decode()})
