"""One member's part in the sliced exchange: events in, effects out, without I/O.

    Outside --Trained--> Deciding --> Encoding --> Gathering <--> Reducing
       ^                  ^  |  |                    |  |
       |                  |  |  '--> Downloading <---'  |
       |                  |  v        '--> Taking       v
       '---- ends ------- Committing <------------------'
                          |  ^
                          v  |
               Resting --> Starting --> Training --Trained--> Deciding

A turn begins with `Begin`. If a neighbour has the next entry already, this peer replays that in
place of a turn. In a streamed turn (`learner.job.streaming`), each leg goes through all phases.
`learner.slices.neighbours` says whom an exchange waits for.

Rules kept here:
- a member encodes and reduces at most once for a head. After a download it may have done so before,
  so it adds nothing to that exchange, and does not reduce. The same holds if it replays its way
  back to a head that it has left. Only a restart lets it forget that; then either turn counts;
- an entry that a neighbour has committed is copied, whatever else has arrived here;
- a member is left out, and a slice is skipped, only when it has been missing for GRACE_S. There is
  no vote, so a result that appears just then can make a fork;
- a member that is alone commits nothing, and so can replay what it misses. When its patience ends,
  it leaves the history and trains by itself.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Hashable
from dataclasses import replace
from typing import assert_never

from learner.job.sections.plan import MAX_FRAGMENTS
from learner.protocol.channel import Buffer
from learner.slices import events
from learner.slices.events import CHANGE, RESULT, STATE, Effect, Event, Fetch, JointState, Trained
from learner.slices.history import (
    MAX_ENTRIES,
    MAX_MEMBERS,
    OUTSIDE,
    Change,
    ChangeHeader,
    Entry,
    Head,
    Result,
    Status,
)
from learner.slices.kept_entries import KeptEntries
from learner.slices.neighbours import Neighbours, Survey, outlook_of
from learner.slices.own_share import OwnShare
from learner.slices.phases import (
    ALONE,
    Committing,
    Deciding,
    Downloading,
    Encoding,
    Exchange,
    Gathering,
    Outside,
    Phase,
    Reducing,
    Resting,
    Starting,
    Taking,
    Training,
)
from learner.slices.succession import Terms, next_head

# Time for the statuses of all neighbours to arrive over full lines, and for an order to pause to
# reach all members. A guess.
GRACE_S = 3.0
MAX_RESULTS_AT_ONCE = 4  # from one neighbour; a link limits its transfers
AWAY = Status(is_open=True)  # stands for a member without a link, which may still be in the history


class Machine:
    """After each event, the driver performs the effects, and sends `status` if it has changed."""

    def __init__(self, me: str, terms: Terms, *, round: int) -> None:
        """Begin outside, with a model of this round."""
        self.phase: Phase = Outside()
        self.neighbours = Neighbours(me)
        self.kept = KeptEntries()
        self._me = me
        self._terms = terms
        self._own_share = OwnShare(round)
        self._survey: Survey | None = None  # of the current exchange
        self._fetches: dict[Fetch, None] = {}  # an ordered set
        self._last_own: tuple[str, tuple[Change, ...]] = "", ()  # with the digest of their head
        # Heads, also of earlier histories.
        self._offered_for = deque[str](maxlen=2 * MAX_ENTRIES * MAX_FRAGMENTS)
        self._effects: list[Effect] = []

    # What the driver reads.

    @property
    def exchange(self) -> Exchange | None:
        """The exchange of this peer's head, also while it downloads another; None outside."""
        phase = self.phase
        if isinstance(phase, Taking):
            phase = phase.download
        if isinstance(phase, Downloading):
            phase = phase.before
        return None if isinstance(phase, Outside) else phase.exchange

    @property
    def chain(self) -> frozenset[str]:
        """The digests of this peer's head, and of the earlier ones that it knows."""
        digests = [step.parent for step in self.kept.steps]
        if (head := self.head) is not None:
            digests += [head.digest, head.parent or head.digest]
        return frozenset(digests)

    @property
    def expected(self) -> frozenset[str]:
        """The members for which the current exchange waits."""
        return frozenset() if self._survey is None else self._survey.expected

    @property
    def awaited_downloads(self) -> list[str]:
        """The neighbours whose download of a joint state holds up this peer's exchange. A member
        that is alone waits for any neighbour that comes."""
        if not isinstance(self.phase, Gathering):
            return []
        statuses = self.neighbours.statuses
        awaited = self.expected or self.neighbours.usable
        return sorted(peer for peer in awaited if statuses.get(peer, OUTSIDE).is_downloading)

    @property
    def status(self) -> Status:
        """What the neighbours have to know."""
        head = self.head
        exchange = self.exchange
        survey = self._survey
        is_downloading = isinstance(self.phase, Downloading | Taking)
        if head is None:
            return Status(is_downloading=True) if is_downloading else OUTSIDE
        if exchange is None or survey is None:
            return Status(head.digest, steps=self.kept.steps, is_downloading=is_downloading)
        return Status(
            head.digest,
            is_open=True,
            next_round=head.next_round,
            outlook=survey.outlook,
            steps=self.kept.steps,
            has_trained=not isinstance(self.phase, Resting | Starting | Training),
            is_downloading=is_downloading,
            unreached=survey.unreached,
            held=survey.sought.intersection(exchange.results),
        )

    @property
    def head_to_give(self) -> Head | None:
        """The head whose joint state the learner has, and keeps for now."""
        is_changing = isinstance(self.phase, Outside | Committing | Downloading | Taking)
        return None if is_changing else self.head

    def own_changes(self, digest: str) -> tuple[Change, ...]:
        """Return this peer's change of each slice for a head; () if it has none."""
        last_digest, changes = self._last_own
        return changes if digest == last_digest else ()

    def change_for(self, reducer: str, digest: str) -> Change | None:
        """Return this peer's change of the slice that a member reduces."""
        exchange = self.exchange
        if exchange is None or exchange.head.digest != digest or not exchange.own:
            return None
        reducers = exchange.head.reducers
        return exchange.own[reducers.index(reducer)] if reducer in reducers else None

    def result(self, digest: str, number: int) -> Result | None:
        """Return the result of a slice for a head, if it is here."""
        exchange = self.exchange
        if exchange is not None and exchange.head.digest == digest:
            return exchange.results.get(number)
        return self.kept.result(digest, number)

    @property
    def head(self) -> Head | None:
        """This peer's head, or the last one that it has had."""
        if (exchange := self.exchange) is not None:
            return exchange.head
        phase = self.phase.download if isinstance(self.phase, Taking) else self.phase
        outside = phase.before if isinstance(phase, Downloading) else phase
        assert isinstance(outside, Outside)
        return outside.last

    # Events.

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Take in an event at the time `now`, in seconds, and return what has to be done."""
        self._receive(event, now)
        if not isinstance(event, events.Arrived):
            self._look_around(now)
        self._advance(now)
        self._update_fetches()
        effects = self._effects
        self._effects = []
        return effects

    def _receive(self, event: Event, now: float) -> None:
        phase = self.phase
        match event:
            case events.Observed():
                self.neighbours.on_observed(event, self.chain, now)
            case events.Begin():
                # A turn begins again if its script was lost.
                assert isinstance(phase, Resting | Training)
                self.phase = Starting(phase.exchange)
            case Trained():
                self._on_trained(event)
            case events.Encoded():
                assert isinstance(phase, Encoding)
                self._offer(phase, event.payloads)
            case events.Reduced():
                assert isinstance(phase, Reducing)
                exchange = phase.exchange
                exchange.results[exchange.head.reducers.index(self._me)] = event.result
                exchange.changes.clear()
                self.phase = Gathering(exchange, phase.trained)
            case events.Applied():
                assert isinstance(phase, Committing)
                self._on_applied(phase, event)
            case events.Taken():
                assert isinstance(phase, Taking)
                self._on_taken(phase, now, is_valid=event.is_valid)
            case events.Arrived() if event.fetch in self._fetches:
                del self._fetches[event.fetch]
                self.neighbours.on_arrived(event.fetch.peer)
                self._on_arrived(event, now)
            case events.Failed() if event.fetch in self._fetches:
                del self._fetches[event.fetch]
                self.neighbours.on_failed(event.fetch.peer, now)
            case events.Arrived() | events.Failed():
                pass  # it was cancelled meanwhile
            case events.Quit():
                self.phase = Outside(self.head)
            case events.MixedOutside():
                self._own_share.on_mixed(
                    event.partners, round=event.round, trained_rounds=event.trained_rounds
                )
                if event.partners:  # so the members that were slower have left the history too
                    self._forget_history(Outside())
            case _:
                assert_never(event)

    def _on_trained(self, trained: Trained) -> None:
        phase = self.phase
        if isinstance(phase, Training):
            is_whole = phase.exchange.head.stream is None
            self.phase = Deciding(phase.exchange, replace(trained, is_whole=is_whole))
            return
        assert isinstance(phase, Outside)
        if trained.founded is not None:
            self._forget_history(Deciding(Exchange(trained.founded), trained))
        else:
            self.phase = Downloading(phase, trained, self._donor_to_join(trained))

    def _donor_to_join(self, trained: Trained) -> str:
        """Return a neighbour whose history is not behind this peer's model, or ''."""
        return self.neighbours.to_join(after_round=trained.round - trained.span)

    def _forget_history(self, phase: Phase) -> None:
        self.kept = KeptEntries()
        self.neighbours.on_new_history()
        self._last_own = "", ()
        self.phase = phase

    def _offer(self, phase: Deciding | Encoding, payloads: Collection[Buffer]) -> None:
        """Make this peer's changes available."""
        exchange = phase.exchange
        header = ChangeHeader(phase.trained.report, reach=len(self.expected))
        exchange.own = tuple(Change(header, payload) for payload in payloads)
        self._last_own = exchange.head.digest, exchange.own
        self._offered_for.append(exchange.head.digest)
        self.phase = Gathering(exchange, phase.trained)

    def _on_arrived(self, event: events.Arrived, now: float) -> None:
        exchange = self.exchange
        match event.item:
            case Change():
                assert exchange is not None
                exchange.changes[event.fetch.peer] = event.item
            case Result():
                assert exchange is not None
                exchange.results[event.fetch.slice] = event.item
            case JointState():
                assert isinstance(self.phase, Downloading)
                if self._is_worse(event.item.head):
                    self.neighbours.on_misled(event.fetch.peer, now)
                    self._look_around(now)
                else:
                    self._take(self.phase, event.item)

    def _is_worse(self, other: Head) -> bool:
        """Whether a donor's head cannot have the outlook for which this peer has followed it."""
        if self._survey is None:
            return False
        best_outlook = outlook_of(other, partners=MAX_MEMBERS)
        return other.digest in self.chain or best_outlook < self._survey.outlook

    def _take(self, download: Downloading, state: JointState) -> None:
        head = state.head
        # A history without entries cannot have counted any change of this peer.
        is_new = head.is_first and head.digest not in self._offered_for
        trained = download.trained
        keeps_turn = is_new and trained.is_whole and head.next_round == trained.round
        others = head.members.keys() - {self._me}
        own_share = self._own_share.beside(others, round=head.round) if others else 0.0
        self.phase = Taking(download, head, keeps_turn)
        self._effects.append(events.Take(state, keeps_turn, own_share))

    def _on_taken(self, phase: Taking, now: float, *, is_valid: bool) -> None:
        if not is_valid:
            self.neighbours.on_misled(phase.download.donor, now)
            self.phase = phase.download
            return
        head = phase.head
        exchange = Exchange(head, may_contribute=phase.keeps_turn)
        trained = phase.download.trained
        if not phase.keeps_turn:  # so a second download cannot bring the steps back
            trained = replace(trained, has_steps=False)
        self._own_share = OwnShare(head.round)
        self._forget_history(Deciding(exchange, trained))

    def _on_applied(self, phase: Committing, applied: events.Applied) -> None:
        # All members reject the same results, so the entry keeps them for those that replay it.
        counted = phase.entry.without(applied.rejected)
        head = next_head(self._terms, counted, state=applied.state)
        self._own_share.on_mixed(
            head.members, round=head.round, trained_rounds=phase.trained_rounds
        )
        chain = self.chain | {head.digest}
        is_replayed = bool(self.neighbours.catching_up(head, chain))
        self.kept.add(phase.entry, head, is_replayed=is_replayed)
        self.neighbours.on_committed(head, chain)
        exchange = Exchange(head, may_contribute=head.digest not in self._offered_for)
        self.phase = Resting(exchange) if head.is_open else Outside(head)

    # Decisions.

    def _look_around(self, now: float) -> None:
        """Survey the neighbours again, and note what is missing."""
        if (exchange := self.exchange) is None:
            self._survey = None
            return
        head = exchange.head
        survey = self.neighbours.survey(head, self.chain, may_reduce=exchange.may_contribute)
        self._survey = survey
        # When company returns, the other links get their time to return too.
        missing: Collection[Hashable] = [ALONE]
        if survey.expected:
            missing = [*(head.members.keys() - survey.expected), *survey.dry]
        exchange.absences.update(missing, now)

    def _advance(self, now: float) -> None:
        """Change the phase for as long as that needs no answer."""
        phase = None
        while phase is not self.phase:
            phase = self.phase
            if isinstance(phase, Downloading):
                self._check_download(phase)
            elif isinstance(phase, Starting | Deciding | Gathering):
                assert self._survey is not None
                self._decide(phase, self._survey, now)

    def _check_download(self, phase: Downloading) -> None:
        """Give up a donor that has failed, is gone, or has left its history."""
        status = self.neighbours.statuses.get(phase.donor, OUTSIDE)
        if self.neighbours.can_give(phase.donor) and status.is_open and not status.is_downloading:
            return
        if not isinstance(phase.before, Outside):
            self.phase = phase.before
        elif donor := self._donor_to_join(phase.trained):
            self.phase = Downloading(phase.before, phase.trained, donor)
        else:
            self._leave()

    def _decide(self, phase: Starting | Deciding | Gathering, survey: Survey, now: float) -> None:
        exchange = phase.exchange
        head = exchange.head
        missing = set(range(len(head.reducers))).difference(exchange.results)
        if survey.skipped is not None:
            if missing <= survey.skipped:
                self._commit(phase, skipped=survey.skipped)
        elif isinstance(phase, Starting):
            self.phase = Training(exchange)
            self._effects.append(events.Train(head.turn))
        elif survey.donor:
            self.phase = Downloading(phase, phase.trained, survey.donor)
        elif isinstance(phase, Deciding):
            self._contribute(phase)
        elif not missing:
            self._commit(phase, skipped=())
        elif not survey.expected:
            if not self._may_get_company(exchange, now):
                self._leave()
        elif self._has_to_reduce(exchange):
            if self._has_all_changes(exchange, survey, now):
                self._reduce(phase)
        elif self._may_skip(exchange, missing, now):
            self._commit(phase, skipped=missing)

    def _contribute(self, phase: Deciding) -> None:
        exchange = phase.exchange
        if phase.trained.has_steps and exchange.may_contribute:
            self.phase = Encoding(exchange, phase.trained)
            self._effects.append(events.Encode(exchange.head))
        else:
            self._offer(phase, [bytearray()] * len(exchange.head.reducers))

    def _may_get_company(self, exchange: Exchange, now: float) -> bool:
        """A working neighbour will follow this history, or go on with whole models and stop to
        count. An absent member may return, unless it has left the history or keeps failing."""
        neighbours = self.neighbours
        if not all(map(neighbours.keeps_failing, neighbours.observed.working)):
            return True
        statuses = neighbours.statuses
        may_return = [
            member
            for member in exchange.head.members.keys() - {self._me}
            if statuses.get(member, AWAY).is_open and not neighbours.keeps_failing(member)
        ]
        patience_s = neighbours.observed.patience_s
        return bool(may_return) and not exchange.absences.have_lasted([ALONE], patience_s, now)

    def _may_skip(self, exchange: Exchange, missing: Collection[int], now: float) -> bool:
        """An entry without results ends the history, and so would waste a running download. That
        gets as much patience as a member that is absent."""
        wait_s = GRACE_S
        if not exchange.results and self.neighbours.is_any_coming(exchange.head):
            wait_s = max(wait_s, self.neighbours.observed.patience_s)
        return exchange.absences.have_lasted(missing, wait_s, now)

    def _has_to_reduce(self, exchange: Exchange) -> bool:
        reducers = exchange.head.reducers
        if self._me not in reducers or not exchange.may_contribute:
            return False
        return reducers.index(self._me) not in exchange.results

    def _has_all_changes(self, exchange: Exchange, survey: Survey, now: float) -> bool:
        absent = exchange.head.members.keys() - exchange.changes.keys() - {self._me}
        has_expected = survey.expected <= exchange.changes.keys()
        return has_expected and exchange.absences.have_lasted(absent, GRACE_S, now)

    def _reduce(self, phase: Gathering) -> None:
        exchange = phase.exchange
        own = exchange.own[exchange.head.reducers.index(self._me)]
        changes = dict(sorted((exchange.changes | {self._me: own}).items()))
        self.phase = Reducing(exchange, phase.trained)
        self._effects.append(events.Reduce(exchange.head, changes))

    def _commit(self, phase: Starting | Deciding | Gathering, *, skipped: Collection[int]) -> None:
        exchange = phase.exchange
        entry = Entry(exchange.head, exchange.results).without(skipped)
        has_steps = not isinstance(phase, Starting) and phase.trained.has_steps
        has_turn = has_steps and exchange.may_contribute and exchange.head.ends_turn
        trained_rounds = exchange.head.turn.span if has_turn else 0
        self.phase = Committing(exchange, entry, trained_rounds)
        self._effects.append(events.Commit(entry))

    def _leave(self) -> None:
        self.phase = Outside(self.head)
        self._survey = None
        self._effects.append(events.Left())

    # Transfers.

    def _update_fetches(self) -> None:
        wanted = dict.fromkeys(self._wanted_fetches())
        if wanted.keys() != self._fetches.keys():
            cancelled = [events.Cancel(fetch) for fetch in self._fetches if fetch not in wanted]
            self._effects += [
                *cancelled,
                *(fetch for fetch in wanted if fetch not in self._fetches),
            ]
            self._fetches = wanted

    def _wanted_fetches(self) -> list[Fetch]:
        """Changes and results are requested before they exist, so that they leave at once."""
        phase = self.phase
        survey = self._survey
        if isinstance(phase, Downloading):
            state = self.exchange.head.state if self.exchange else phase.trained.state
            return [Fetch(phase.donor, STATE, state)]
        if isinstance(phase, Outside | Taking | Committing) or survey is None:
            return []
        exchange = phase.exchange
        fetches = self._result_fetches(exchange, survey)
        is_collecting = self._has_to_reduce(exchange) and not isinstance(phase, Reducing)
        if is_collecting and survey.skipped is None:
            senders = filter(self.neighbours.can_give, survey.expected - exchange.changes.keys())
            fetches += [Fetch(peer, CHANGE, exchange.head.digest) for peer in sorted(senders)]
        return fetches

    def _result_fetches(self, exchange: Exchange, survey: Survey) -> list[Fetch]:
        """A transfer that runs is kept for as long as its source is a possible one."""
        running = {fetch.slice: fetch for fetch in self._fetches if fetch.kind == RESULT}
        fetches = []
        counts = Counter[str]()
        skipped = survey.skipped or ()
        missing = set(range(len(exchange.head.reducers))).difference(exchange.results, skipped)
        for number in sorted(missing, key=lambda number: (number not in running, number)):
            sources = self._sources(exchange.head, number, survey)
            fetch = running.get(number)
            if fetch is None or fetch.digest != exchange.head.digest or fetch.peer not in sources:
                free = (peer for peer in sources if counts[peer] < MAX_RESULTS_AT_ONCE)
                fetch = Fetch(next(free, ""), RESULT, exchange.head.digest, number)
            if fetch.peer:
                counts[fetch.peer] += 1
                fetches.append(fetch)
        return fetches

    def _sources(self, head: Head, number: int, survey: Survey) -> list[str]:
        """List the neighbours that have a result or will have it, its reducer first."""
        reducer = head.reducers[number]
        sources = [*survey.ahead, *survey.holders.get(number, ())]
        is_making_it = number not in survey.unreached and self.neighbours.can_give(reducer)
        if survey.ahead:  # only they are sure to have the result that is in the entry
            is_making_it &= self.neighbours.statuses.get(reducer, OUTSIDE).head == head.digest
        if is_making_it or reducer in sources:
            return [reducer, *sources]
        start = number % max(1, len(sources))  # spreads the slices over the sources
        return sources[start:] + sources[:start]
