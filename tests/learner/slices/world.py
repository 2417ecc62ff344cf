"""A seeded world of machines, with symbolic payloads. Faults overlap, and hit any member.

A *turn* is `(owner, its number)`. A model is the turns that it holds of each part. The world keeps
its own log of which changes have reached each reducer. If the model is streamed, a leg counts as a
turn, and the model has all parts once for each fragment.
"""

import heapq
import random
from collections import Counter
from dataclasses import dataclass, replace
from itertools import combinations, count

from learner.job.member_state import MemberState
from learner.job.plans import Turn, workload_of
from learner.job.reading import job_from_table
from learner.slices import commands, events
from learner.slices.events import CHANGE, RESULT, Fetch, JointState
from learner.slices.history import MAX_PARTS, MIN_PART_WEIGHTS, OUTSIDE, Report, digest_of
from learner.slices.machine import Machine
from learner.slices.phases import Outside, Resting
from learner.slices.succession import Terms, first_head, founded

TURN_S = 4.0
EXCHANGE_S = 2.0  # of a healthy one
STATE_S = 12.0  # the download of a joint state
PATIENCE_S = 15.0
TICK_S = 1.0
FRAGMENTS = (1, 1, 1, 3, 4, 8)  # a world draws one of these
FAULTS = ("down", "flap", "split", "pause", "restart", "death", "join", "refusal")
# These hit all owners together.
INTERRUPTIONS = (
    "restart of all",
    "restart beside a pause",
    "restart beside a split",
    "pause of all",
)


def terms_of(owners, rounds=10_000, **plan):
    table = {"model": {"name": "script"}, "training": {"rounds": rounds}}
    job = job_from_table(table | {"plan": plan or {"bits": 3.0}}, source="test")
    weights = MIN_PART_WEIGHTS * min(MAX_PARTS, owners)
    return Terms(job, workload_of(job, weights, 5 * weights), weights)


class Payload(bytes):
    """The turns of each part. Its bytes are their digest."""

    def __new__(cls, turns):
        payload = super().__new__(cls, digest_of(sorted(turns.items())).encode())
        payload.turns = turns
        return payload


@dataclass(frozen=True)
class Model:
    """`parts` has a sorted tuple of turns for each part. `changes` is the world's own count of
    the changes in all parts, and `training` is what a daemon keeps with the model."""

    parts: tuple
    round: int = 0
    changes: int = 0
    training: int = 0

    @property
    def digest(self):
        return f"{hash(self.parts):x}"


class Owner:
    """One start of a daemon, with its learner."""

    def __init__(self, world, name, model):
        self.world = world
        self.name = name
        self.model = model
        self.machine = Machine(name, world.terms, round=model.round)
        self.remainder = [()] * len(model.parts)  # with the last turn
        self.sent = False  # whether it has encoded that remainder for its head
        self.statuses = {}
        self.working = set()
        self.told = OUTSIDE
        self.fetches = {}  # each with its number, because it may be made again
        self.waiting = []  # the neighbours' requests
        self.is_stale = False  # whether the machine lacks news about the neighbours
        self.checkpoints = [model]

    def handle(self, event):
        world = self.world
        phase = self.machine.phase
        for effect in self.machine.handle(event, world.now):
            if isinstance(effect, Fetch):
                self.fetches[effect] = next(world.numbers)
                world.request(self, effect)
            elif isinstance(effect, events.Cancel):
                del self.fetches[effect.fetch]
            else:
                self.later(0.01, self.work, effect)
        if (status := self.machine.status) != self.told:
            self.told = status
            for other in world.linked[self.name]:
                world.tell(self, other)
        if self.machine.phase is not phase:
            self.serve()

    def later(self, delay_s, action, *arguments):
        """A paused owner's learner stands still, but its daemon does not."""

        def act():
            if self.world.owners.get(self.name) is not self:
                return
            if self.world.paused[self.name]:
                self.world.after(0.5, act)
            else:
                action(*arguments)

        self.world.after(delay_s, act)

    def gone_on(self):
        """Those that are past this owner's head without a history. As a daemon does, it does not
        wait for them, and ends its history to follow them."""
        exchange = self.machine.exchange
        return {
            name
            for name in self.working
            if exchange
            and not (self.statuses[name].is_open or self.statuses[name].is_downloading)
            and self.world.round_of(name) > exchange.head.round
        }

    def observe(self):
        self.is_stale = False
        working = frozenset(self.working - self.gone_on())
        self.handle(events.Observed(dict(self.statuses), working, False, PATIENCE_S))

    def hear(self, name, status, is_working):
        if status is None:
            self.statuses.pop(name, None)
        else:
            self.statuses[name] = status
        (self.working.add if is_working else self.working.discard)(name)
        if not self.is_stale:
            self.is_stale = True
            self.world.after(0.05, self.tick)

    def tick(self, *, again=False):
        if self.world.owners.get(self.name) is self:
            self.observe()
            if again:
                self.world.after(TICK_S, lambda: self.tick(again=True))

    def serve(self):
        self.waiting = [request for request in self.waiting if not self.world.answer(*request)]

    def give(self, fetch, receiver):
        if fetch.kind == CHANGE:
            return self.machine.change_for(receiver, fetch.digest)
        if fetch.kind == RESULT:
            return self.machine.result(fetch.digest, fetch.slice)
        if (head := self.machine.head_to_give) is None:
            return None
        assert head.state == self.model.digest
        return JointState(head, self.model)

    # The learner.

    def begin(self):
        if isinstance(self.machine.phase, Resting):
            self.handle(events.Begin())
        else:
            self.work(events.Train(Turn()))

    def work(self, work):
        getattr(self, f"on_{type(work).__name__.lower()}")(work)

    def on_train(self, work):
        exchange = self.machine.exchange
        legs = exchange.head.fragment.count if exchange else 1
        self.later(TURN_S / legs * self.world.random.uniform(0.9, 1.1), self.end_turn)

    def end_turn(self):
        world = self.world
        turn = self.name, next(world.numbers)
        self.remainder = [(*turns, turn) for turns in self.remainder]
        world.unsettled[turn] = self
        round = self.model.round + 1
        report = Report(follows_plan=True, wants_whole=bool(self.gone_on()), latency_s=0.0)
        trained = events.Trained(report, True, round, state=self.model.digest)
        if not isinstance(self.machine.phase, Outside):
            return self.handle(trained)
        if self.machine.neighbours.to_join(after_round=self.model.round):
            return self.handle(trained)
        # A daemon would take the model of a neighbour that is ahead, and found with its equals.
        neighbours = [world.owners[name] for name in sorted(self.working & world.owners.keys())]
        ahead = [other for other in neighbours if other.model.round > self.model.round]
        equals = [other.name for other in neighbours if other.model.round == self.model.round]
        if ahead or not equals:
            self.model = ahead[0].model if ahead else self.model
            return self.on_left(None)
        founders = frozenset([self.name, *equals])
        states = {
            name: MemberState(
                round, 0, "", 0, True, {}, False, partners=founders - {name}, latency_s=0.0
            )
            for name in founders
        }
        training = self.model.training
        head = first_head(world.terms, states, me=self.name, turn=Turn(), training=training)
        head = founded(head, state=self.model.digest)
        return self.handle(
            events.Trained(Report(follows_plan=True, latency_s=0.0), True, round, head)
        )

    def on_encode(self, work):
        assert not self.sent, "a second change for one head"
        self.sent = True
        if earlier := self.world.encoded.get((self.name, work.head.digest)):
            # An owner may found the same history again, or return to a head after a restart. Its
            # two turns are then for the same round, and a reducer counts either.
            assert work.head.is_first or earlier is not self
            self.forget_turns(kept=())
        self.world.encoded[self.name, work.head.digest] = self
        slices = [{} for _ in work.head.reducers]
        first = work.head.fragment.number * len(work.head.parts)
        for part, number in enumerate(work.head.parts, first):
            slices[number][part] = self.remainder[part]
        self.handle(events.Encoded(tuple(map(Payload, slices))))

    def on_reduce(self, work):
        world = self.world
        reduction = commands.Reduction.of(work, world.terms.job, me=self.name, records_of=len)
        turns = {}
        for change in reduction.payload:
            for part in change.turns:
                turns[part] = turns.get(part, ()) + change.turns[part]
        result = reduction.result(Payload(turns), rejected=(), rates={})
        key = work.head.digest, reduction.command.number
        is_again = world.reduced.get(key) is self
        assert work.head.is_first or not is_again, "a second result for one slice"
        world.reduced[key] = self
        world.arrived[result.header.sha256] = {turn[0] for part in turns.values() for turn in part}
        self.handle(events.Reduced(result))

    def on_commit(self, work):
        world = self.world
        entry = work.entry
        assert entry.head.state == self.model.digest
        assert entry.head.fragment.count == world.fragments
        parts = list(self.model.parts)
        counted = entry.slices_counting(self.name) if self.sent else ()
        changes = self.model.changes
        for number, result in entry.results.items():
            changes += len(world.arrived[result.header.sha256]) * len(result.payload.turns)
            for part, turns in result.payload.turns.items():
                parts[part] += turns
                if number in counted:
                    self.remainder[part] = ()
        self.sent = False
        command, _ = commands.mix_command(entry, me=self.name)
        self.model = Model(tuple(parts), command.round, changes, command.training)
        self.checkpoints = [*self.checkpoints[-3:], self.model]
        self.handle(events.Applied(self.model.digest))
        head = self.machine.head
        assert head.training <= changes, "a head claims training that its model lacks"
        world.entries.setdefault(head.digest, (world.now, entry))
        self.begin()

    def on_take(self, work):
        if not work.state.is_known(work.state.head, self.model.digest):
            self.world.downloads.append(self.world.now)
        model = replace(work.state.payload, round=work.state.head.round)
        self.check_no_loss(model)
        self.model = model
        # A real turn is relative to this owner's model, which had the earlier ones.
        kept = self.remainder[0][-1:] if work.keeps_turn else ()
        self.drop_remainder(kept)
        self.handle(events.Taken(is_valid=True))

    def check_no_loss(self, taken):
        """A model that most owners hold must not lose steps to another one."""
        world = self.world
        holders = sum(owner.model.digest == self.model.digest for owner in world.owners.values())
        if 2 * holders <= len(world.names) or taken.changes >= self.model.changes:
            return
        assert taken.round >= self.model.round, "a majority goes back to a minority's model"
        # An owner without a history follows a later round. Any other compares the histories as
        # they will be after their next exchanges.
        if self.machine.exchange is not None:
            next_changes = (len(world.names) - holders) * len(taken.parts)
            assert taken.changes + next_changes >= self.model.changes, "a majority loses steps"

    def on_left(self, work):
        self.drop_remainder(())
        self.handle(events.MixedOutside((), self.model.round + 1, 1))
        self.begin()

    def forget_turns(self, kept):
        unsettled = self.world.unsettled
        for turn in [turn for turn in unsettled if unsettled[turn] is self and turn not in kept]:
            del unsettled[turn]

    def drop_remainder(self, kept):
        self.forget_turns(kept)
        self.remainder = [kept] * len(self.remainder)
        self.sent = False


class World:
    """A broken link loses what is under way. Its ends notice that at different times."""

    def __init__(self, owners, seed, fragments=None):
        self.random = random.Random(seed)
        self.fragments = fragments or random.Random(f"fragments {seed}").choice(FRAGMENTS)
        self.terms = terms_of(owners, bits=3.0, fragments=self.fragments)
        self.names = [f"{number:02}" for number in range(owners)]
        self.pairs = list(combinations(self.names, 2))
        self.delays = {pair: self.random.uniform(0.01, 0.15) for pair in self.pairs}
        self.now = 0.0
        self.calm_at = 0.0  # when the last fault ends
        self.numbers = count()
        self.queue = []
        self.owners = {}
        self.saved = {}
        self.linked = {name: {} for name in self.names}  # each link has a number
        self.cuts = Counter()
        self.paused = Counter()
        self.refusing = Counter()
        self.encoded = {}
        self.reduced = {}
        self.arrived = {}  # by the hash of a result: the owners whose turns it has
        self.entries = {}  # by the head to which they have led, with the time
        self.downloads = []
        self.unsettled = {}  # the turns that no fault may have lost, with their owners

    def after(self, delay_s, action, *arguments):
        heapq.heappush(self.queue, (self.now + delay_s, next(self.numbers), action, arguments))

    def run(self, until):
        while self.queue and self.queue[0][0] <= until:
            self.now, _, action, arguments = heapq.heappop(self.queue)
            action(*arguments)
        self.now = until

    def round_of(self, name):
        return self.owners[name].model.round if name in self.owners else 0

    # Links.

    def over_link(self, sender, receiver, extra_s, action, on_broken=lambda: None):
        link = self.linked[sender].get(receiver)

        def arrive():
            is_up = link is not None and self.linked[sender].get(receiver) == link
            (action if is_up else on_broken)()

        self.after(self.delays[min(sender, receiver), max(sender, receiver)] + extra_s, arrive)

    def tell(self, owner, name):
        news = owner.name, owner.told, not self.paused[owner.name]
        self.over_link(owner.name, name, 0.0, lambda: self.owners[name].hear(*news))

    def request(self, owner, fetch):
        number = owner.fetches[fetch]

        def ask():
            if self.refusing[fetch.peer]:
                self.end_fetch(owner, fetch, number, events.Failed(fetch))
            elif not self.answer(owner, fetch, number):
                self.owners[fetch.peer].waiting.append((owner, fetch, number))

        def fail():
            self.end_fetch(owner, fetch, number, events.Failed(fetch))

        self.over_link(owner.name, fetch.peer, 0.0, ask, fail)

    def answer(self, owner, fetch, number):
        """Return whether the request is over."""
        if owner.fetches.get(fetch) != number or self.owners.get(owner.name) is not owner:
            return True
        if (item := self.owners[fetch.peer].give(fetch, owner.name)) is None:
            return False
        is_state = isinstance(item, JointState) and not item.is_known(item.head, fetch.digest)
        self.over_link(
            fetch.peer,
            owner.name,
            (STATE_S if is_state else EXCHANGE_S / 2 / self.fragments)
            * self.random.uniform(0.5, 1),
            lambda: self.end_fetch(owner, fetch, number, events.Arrived(fetch, item)),
            lambda: self.end_fetch(owner, fetch, number, events.Failed(fetch)),
        )
        return True

    def end_fetch(self, owner, fetch, number, event):
        if self.owners.get(owner.name) is owner and owner.fetches.get(fetch) == number:
            del owner.fetches[fetch]
            owner.handle(event)

    def rewire(self):
        for pair in self.pairs:
            is_up = not self.cuts[pair] and all(name in self.owners for name in pair)
            if is_up == (pair[1] in self.linked[pair[0]]):
                continue
            link = next(self.numbers)
            for name, other in pair, pair[::-1]:
                if is_up:
                    self.linked[name][other] = link
                    self.tell(self.owners[name], other)
                else:
                    del self.linked[name][other]
                    if name in self.owners:
                        self.lose(self.owners[name], other)

    def lose(self, owner, other):
        def notice():
            if self.owners.get(owner.name) is owner and other not in self.linked[owner.name]:
                owner.hear(other, None, is_working=False)

        delay_s = self.random.uniform(0.2, 3)
        self.after(delay_s, notice)
        for fetch, number in owner.fetches.items():
            if fetch.peer == other:
                self.after(delay_s, self.end_fetch, owner, fetch, number, events.Failed(fetch))

    # Faults.

    def start(self, name):
        if name not in self.owners:
            first = Model(((),) * self.terms.part_count * self.fragments)
            owner = self.owners[name] = Owner(self, name, self.saved.get(name, first))
            self.rewire()
            owner.tick(again=True)
            owner.begin()

    def crash(self, name):
        if owner := self.owners.pop(name, None):
            self.saved[name] = self.random.choice(owner.checkpoints)
            owner.drop_remainder(())
            self.rewire()

    def hold(self, counter, keys, at, lasts_s):
        def change(step):
            counter.update(dict.fromkeys(keys, step))
            self.rewire()
            for name in self.owners.keys() & set(keys):
                for other in self.linked[name]:
                    self.tell(self.owners[name], other)

        self.after(at, change, 1)
        self.after(at + lasts_s, change, -1)
        self.calm_at = max(self.calm_at, at + lasts_s)

    def restart(self, names, at):
        """Each begins again from one of its checkpoints, and without a history."""
        for name in names:
            back_at = at + self.random.uniform(0.5, 3)
            self.after(at, self.crash, name)
            self.after(back_at, self.start, name)
            self.calm_at = max(self.calm_at, back_at)

    def add_interruptions(self, kinds):
        """Start the owners. The interruptions come when the model has much to lose."""
        draw = self.random.uniform
        at = draw(40, 90)
        for kind in kinds:
            few = self.random.sample(self.names, self.random.randint(1, (len(self.names) - 1) // 2))
            most = [name for name in self.names if name not in few]
            lasts_s = draw(20, 90)
            if kind == "restart of all":
                self.restart(self.names, at)
            elif kind == "pause of all":
                for name in self.names:
                    self.hold(self.paused, [name], at + draw(0, 2), lasts_s + draw(0, 10))
            elif kind == "restart beside a pause":
                self.hold(self.paused, few, at, lasts_s)
                self.restart(most, at + draw(0, lasts_s))
            else:
                across = [(a, b) for a, b in self.pairs if (a in few) != (b in few)]
                self.hold(self.cuts, across, at, lasts_s)
                self.restart(most, at + draw(0, lasts_s))
            at += draw(0, 60)
        for name in self.names:
            self.start(name)

    def add_faults(self, kinds):
        """Start the owners. At least two stay alive."""
        draw = self.random.uniform
        dead = set()
        late = set()
        for kind in kinds:
            at = draw(0, 40)
            name = self.random.choice(self.names)
            pair = self.random.choice(self.pairs)
            if kind == "down":
                self.hold(self.cuts, [pair], at, draw(1, 20))
            elif kind == "flap":
                for _ in range(self.random.randint(3, 9)):
                    self.hold(self.cuts, [pair], at, lasts_s := draw(0.2, 3))
                    at += lasts_s + draw(0.2, 4)
            elif kind == "split":
                side = self.random.sample(self.names, self.random.randint(1, len(self.names) // 2))
                across = [(a, b) for a, b in self.pairs if (a in side) != (b in side)]
                self.hold(self.cuts, across, at, draw(5, 70))
            elif kind == "pause":
                self.hold(self.paused, [name], at, draw(1, 60))
            elif kind == "refusal":
                self.hold(self.refusing, [name], at, draw(1, 20))
            elif kind == "death" and len(dead | {name}) <= len(self.names) - 2:
                dead.add(name)
                self.after(at, self.crash, name)
            elif kind in ("restart", "join"):
                if kind == "join":
                    late.add(name)
                self.after(at, self.crash, name)
                at += draw(1, 25)
                self.after(at, lambda name=name: name in dead or self.start(name))
            self.calm_at = max(self.calm_at, at)
        for name in self.names:
            if name not in late:
                self.start(name)

    # The verdict.

    def history(self):
        """The entries that have led to the first owner's head, each with its time."""
        digest = next(iter(self.owners.values())).machine.head.digest
        history = []
        while digest in self.entries:
            history.insert(0, self.entries[digest])
            digest = history[0][1].head.digest
        return history

    def is_whole(self, entry):
        """Whether an entry counts each live owner in each slice."""
        slices = len(entry.head.reducers)
        return all(len(entry.slices_counting(name)) == slices for name in self.owners)

    def check(self):
        """Run until well after the faults. Returns the time from their end to the last exchange
        that lacked a change."""
        self.run(self.calm_at + 45)
        while self.now < min(max(self.downloads, default=0) + 35, self.calm_at + 200):
            self.run(self.now + 5)
        assert all(owner.machine.exchange for owner in self.owners.values()), "one is outside"
        history = self.history()
        assert history[-1][0] > self.now - 3 * (TURN_S + EXCHANGE_S), "a deadlock"
        assert all(self.is_whole(entry) for _, entry in history[-2:]), "one does not contribute"
        newest = next(iter(self.owners.values())).machine.head
        for owner in self.owners.values():
            head = owner.machine.head
            assert newest.digest in (head.digest, head.parent) or head.digest == newest.parent

        model = next(iter(self.owners.values())).model
        for turns in model.parts:
            assert len(set(turns)) == len(turns), "a change counts twice"
        for _, entry in history:
            for result in entry.results.values():
                named = {member.name for member in result.header.contributors if member.weight}
                assert named == self.arrived[result.header.sha256], "the record is wrong"
        for turn, owner in self.unsettled.items():
            for held, kept in zip(owner.model.parts, owner.remainder, strict=True):
                assert turn in held or turn in kept, "a change is lost"
        lacking = [time for time, entry in history if not self.is_whole(entry)]
        return max(lacking, default=0.0) - self.calm_at


def world_of(owners, seed, fragments=None):
    world = World(owners, seed, fragments)
    world.add_faults(world.random.choices(FAULTS, k=world.random.randint(1, 6)))
    return world


def interrupted_world_of(owners, seed, fragments=None):
    """The seed's number chooses the first interruption."""
    world = World(owners, seed, fragments)
    later = world.random.choices(INTERRUPTIONS, k=world.random.randint(0, 2))
    world.add_interruptions([INTERRUPTIONS[seed % len(INTERRUPTIONS)], *later])
    return world
