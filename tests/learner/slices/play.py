"""One machine, whose learner and neighbours a test plays. The machine is member `a`."""

from msgspec.structs import replace

from learner.job.member_state import MemberState
from learner.job.plans import Turn
from learner.slices import events
from learner.slices.events import CHANGE, RESULT, STATE, Fetch, JointState
from learner.slices.history import (
    Change,
    ChangeHeader,
    Contributor,
    Entry,
    Report,
    Result,
    ResultHeader,
    Status,
)
from learner.slices.machine import GRACE_S, Machine
from learner.slices.succession import first_head, founded, next_head
from tests.learner.slices.world import terms_of

PATIENCE_S = 20.0


def result_of(names, reach=2):
    contributors = tuple(Contributor(name, 1, reach, 0) for name in names)
    return Result(ResultHeader(contributors, Report(), b""), b"mean")


def new_head(terms, names, state="first", round=1):
    states = {
        name: MemberState(round, 0, "", 0, False, {}, False, partners=frozenset(names) - {name})
        for name in names
    }
    training = (round - 1) * len(names)
    head = first_head(terms, states, me=names[0], turn=Turn(), training=training)
    return founded(head, state=state)


def status_at(head, **fields):
    return Status(head.digest, True, head.next_round, head.training, **fields)


class Play:
    """It begins in the turn after a first, healthy exchange."""

    def __init__(self, names="abc", *, is_first=False):
        self.names = names
        self.terms = terms_of(len(names))
        self.machine = Machine("a", self.terms, round=0)
        self.now = 0.0
        self.fetches = set()
        self.work = None
        self.is_held = False
        self.idle = set()  # linked, but not working
        self.statuses = {}
        head = new_head(self.terms, names)
        self.tell(**dict.fromkeys(names[1:], status_at(head)))
        self.handle(events.Trained(Report(), True, 1, head))
        self.encode()
        if not is_first:
            self.finish_exchange()

    @property
    def head(self):
        return self.machine.head

    def handle(self, event):
        for effect in self.machine.handle(event, self.now):
            if isinstance(effect, Fetch):
                assert effect not in self.fetches
                self.fetches.add(effect)
            elif isinstance(effect, events.Cancel):
                self.fetches.remove(effect.fetch)
            else:
                assert self.work is None
                self.work = effect

    def answer(self, kind, event=None):
        work = self.work
        assert isinstance(work, kind), work
        self.work = None
        if event is not None:
            self.handle(event)
        return work

    def tell(self, **statuses):
        """None ends a link."""
        statuses = self.statuses | statuses
        self.statuses = {name: status for name, status in statuses.items() if status is not None}
        working = frozenset(self.statuses.keys() - self.idle)
        self.handle(events.Observed(self.statuses, working, self.is_held, PATIENCE_S))

    def wait(self, seconds):
        self.now += seconds
        self.tell()

    def wanted(self, kind):
        return sorted(fetch for fetch in self.fetches if fetch.kind == kind)

    def sources(self):
        return {fetch.slice: fetch.peer for fetch in self.wanted(RESULT)}

    def deliver(self, fetch, item):
        self.fetches.remove(fetch)
        self.handle(events.Arrived(fetch, item))

    def fail(self, peer):
        for fetch in [fetch for fetch in self.fetches if fetch.peer == peer]:
            if fetch in self.fetches:
                self.fetches.remove(fetch)
                self.handle(events.Failed(fetch))

    def deliver_changes(self, senders=None):
        for fetch in self.wanted(CHANGE):
            if senders is None or fetch.peer in senders:
                self.deliver(fetch, Change(ChangeHeader(Report(), 2), b"change"))

    def deliver_results(self, contributors=None):
        while fetches := self.wanted(RESULT):
            self.deliver(fetches[0], result_of(contributors or self.names, len(self.names) - 1))

    def train(self, *, has_steps=True):
        self.answer(events.Train)
        self.handle(events.Trained(Report(), has_steps, self.head.next_round))

    def encode(self):
        self.answer(events.Encode, events.Encoded((b"change",) * len(self.head.reducers)))

    def contribute(self):
        self.train()
        self.encode()

    def reduce(self):
        work = self.answer(events.Reduce)
        self.handle(events.Reduced(result_of(work.changes, len(self.names) - 1)))
        return "".join(work.changes)

    def commit(self, **options):
        work = self.answer(events.Commit)
        self.handle(events.Applied(f"after {work.entry.head.next_round}", **options))
        return work.entry

    def finish_exchange(self, names=None):
        """Complete the exchange with these members, who then have the next head too."""
        names = names or self.names
        self.deliver_changes()
        self.wait(GRACE_S)
        self.reduce()
        self.deliver_results(names)
        self.commit()
        self.tell(**dict.fromkeys(names[1:], status_at(self.head)))
        self.handle(events.Begin())

    def ahead(self, *skipped, contributors=None):
        """The status of a neighbour that has committed the next entry."""
        slices = set(range(len(self.head.reducers))) - set(skipped)
        entry = Entry(
            self.head, {number: result_of(contributors or self.names) for number in slices}
        )
        return status_at(next_head(self.terms, entry, state="next"), steps=(entry.step,))

    def foreign(self, training):
        """A later head of another history."""
        return replace(self.head, digest="other", parent="unknown", training=training, round=7)


def go_on_without_c(play, exchanges, *, has_steps=True):
    for _ in range(exchanges):
        play.train(has_steps=has_steps)
        if has_steps:
            play.encode()
        play.tell(b=status_at(play.head, unreached=frozenset([2])))
        play.deliver_changes("b")
        play.wait(GRACE_S)
        play.reduce()
        play.deliver_results("ab")
        play.commit()
        play.tell(b=status_at(play.head))
        play.handle(events.Begin())


def download(play, head):
    (fetch,) = play.wanted(STATE)
    play.deliver(fetch, JointState(head, b"state"))
