"""Members that run the real `Agreement` in simulated time, with faults. Updates are names, and a
sum is the set of its updates."""

import hashlib
import heapq
import itertools
import random
from collections import defaultdict

from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.agreement import Agreement
from daemon.job.exchange.sums.events import GiveUp, MaskForGroup, Send
from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.sum_notes import Joint, Ready
from daemon.job.state.waiting import STALL_S

WORK_S, LEG_S = 4.0, 0.05
FIRST = Joint(0, 0, "first")


class Peer:
    """Performs a machine's effects, as the daemon and the learner do."""

    def __init__(self, world, name, approved):
        self.world, self.name, self.approved = world, name, approved
        self.machine, self.saved = None, [FIRST]
        self.work_s, self.transfer_s = WORK_S, LEG_S
        self.repeats, self.counts = False, True
        self.stalled_until, self.backlog = 0.0, []
        self.given_up, self.trained = [], 0
        self.on_step = lambda step: None  # "trains", "ready", "masked", "sliced"

    def start(self, joint=None):
        world, joint = self.world, joint or self.saved[-1]
        session = next(world.numbers)
        self.machine = Agreement(
            self.name, run="run", rounds=world.rounds, session=session, approved=self.approved
        )
        self.step, self.task, self.wake_at = "idle", 0, None
        self.mask = self.update = self.kept = None
        self.served, self.inbox, self.is_paused = set(), defaultdict(set), False
        self.tell(events.Holds(joint))
        self.tell(events.Expected(frozenset(p.name for p in world.running())))
        for other in world.running():
            world.link(self, other)
        self.go_on()

    def crash(self):
        self.machine, self.backlog, self.stalled_until = None, [], 0.0
        for other in self.world.running():
            self.world.unlink(self, other)

    def stall(self, lasts_s):
        """As SIGSTOP: links stay open, and nothing is read or written."""
        self.stalled_until = max(self.stalled_until, self.world.now + lasts_s)
        self.world.after(lasts_s, self._resume)

    def _resume(self):
        while self.backlog and self.world.now >= self.stalled_until:
            self.backlog.pop(0)()

    def pause(self, is_paused):
        self.is_paused = is_paused
        if is_paused:
            self.tell(events.TakesPart(False))
        elif self.step in ("idle", "waits"):
            self.go_on()

    def run(self, action):
        """Now, or after a stall."""
        if self.machine is not None:
            self.backlog.append(action)
            self._resume()

    def later(self, seconds, action, *, is_task=True):
        """Unless this peer restarts, or a task is replaced by another one."""
        machine, task = self.machine, self.task

        def act():
            if self.machine is machine and (self.task == task or not is_task):
                action()

        self.world.after(seconds, lambda: self.run(act))

    def tell(self, event):
        machine, world = self.machine, self.world
        effects = machine.handle(event, world.now)
        for effect in effects:
            if isinstance(effect, Send):
                world.send(self, effect)
        if self.wake_at is None or machine.wake_at < self.wake_at:
            self._set_timer()
        for effect in effects:
            if isinstance(effect, MaskForGroup):
                self._mask(effect)
            elif isinstance(effect, GiveUp):
                self._give_up(effect)
        if self.machine is machine and self.step in ("idle", "waits"):
            may_train = self.step == "waits" and not machine.waiting().is_in_vain
            if may_train or machine.donors:
                self.go_on()

    def _set_timer(self):
        self.wake_at = due = self.machine.wake_at

        def tick():
            if self.wake_at == due:
                self.wake_at = None
                self.tell(events.Tick())

        if due < float("inf"):
            self.later(max(0.0, due - self.world.now) + 1e-9, tick, is_task=False)

    def _begin(self, step):
        self.step, self.task = step, self.task + 1
        self.later(0, lambda: self.on_step(step))

    def go_on(self):
        """Between two rounds: fetch, train, or rest."""
        takes_part = self.machine.joint.round < self.world.rounds and not self.is_paused
        self._begin("between")
        self.tell(events.TakesPart(takes_part))
        if donors := self.machine.donors:
            self._begin("fetches")
            donor = self.world.peers[self.world.draw.choice(donors)]
            self.later(2 * self.transfer_s, lambda: self._fetch(donor))
        elif takes_part and self.machine.waiting().is_in_vain:
            self._begin("waits")
        elif takes_part:
            self._begin("trains")
            self.later(self.work_s * self.world.draw.uniform(0.9, 1.0), self._offer)
        else:
            self._begin("idle")

    def _fetch(self, donor):
        if self.world.reaches(self, donor) and donor.machine.joint > self.machine.joint:
            self._hold(events.Holds(donor.machine.joint))
        else:
            self.later(STALL_S, lambda: (self.tell(events.NotGiven(donor.name)), self.go_on()))

    def _hold(self, event):
        self.saved.append(event.joint)
        self.mask = self.kept = None
        self._begin("between")
        self.tell(event)
        self.go_on()

    def _offer(self):
        joint, number = self.machine.joint, next(self.world.numbers)
        self.trained += 1
        self.update = self.kept or (self.name, joint if self.repeats else number)
        self._begin("ready")
        ready = Ready(number.to_bytes(32), 1.0, (0,), self.counts)
        self.tell(events.Offered(joint, ready, self.repeats))

    def _mask(self, mask):
        self.mask, self.arrived = mask, set()
        self.world.masked.append((self, mask, self.update, self.approved))
        self._begin("masked")
        self.later(0, lambda: self._publish("share"))

    def _give_up(self, effect):
        self.given_up.append(effect)
        if self.mask is not None:
            self.served.discard(self.mask.sum_digest)
        self.mask, self.kept = None, self.update if self.world.sums_again else None
        self._begin("between")
        self.later(0, self.go_on)

    def _publish(self, kind):
        group = self.mask.sum_digest
        self.served.add(group)
        self.inbox[group].add((kind, self.name))
        for name in sorted(self.mask.members.keys() - {self.name}):
            self._transfer(self.world.peers[name], group, kind)
        self._collect()

    def _transfer(self, other, group, kind):
        """It resumes after a lost link."""

        def arrive():
            other.inbox[group].add((kind, self.name))
            other._collect()

        def end(tries):
            if group not in self.served or not tries:
                return
            if self.world.reaches(self, other):
                other.run(arrive)
            else:
                self.later(1.0, lambda: end(tries - 1), is_task=False)

        self.later(max(self.transfer_s, other.transfer_s), lambda: end(100), is_task=False)

    def _collect(self):
        if (mask := self.mask) is None:
            return
        inbox = self.inbox[mask.sum_digest]
        if self.step == "masked" and all(("share", name) in inbox for name in mask.members):
            self._begin("sliced")
            self.later(0, lambda: self._publish("slice"))
        for name in sorted(mask.members.keys() - self.arrived):
            if self.mask is mask and inbox >= {("share", name), ("slice", name)}:
                self.arrived.add(name)
                self.tell(events.Arrived(name))
        if self.mask is mask and self.arrived == mask.members.keys():
            self.served = {mask.sum_digest}
            self.world.completed.setdefault(mask.sum_digest, (self.world.now, mask))
            digest = hashlib.sha256(mask.sum_digest.encode()).hexdigest()
            self._hold(events.Summed(Joint(mask.joint.round + 1, 0, digest)))


class World:
    """Peers `p00`, `p01`, … with links between all. Notes on a link keep their order, and are lost
    with it. With `sums_again`, a peer offers a failed update again, which gossipd must never do."""

    def __init__(self, members, *, smallest=3, rounds=8, seed=0, sums_again=False):
        self.draw, self.rounds, self.sums_again = random.Random(seed), rounds, sums_again
        self.now, self.numbers, self._queue = 0.0, itertools.count(1), []
        self._links, self._cut, self._last_note = {}, defaultdict(int), defaultdict(float)
        self.masked, self.completed, self.notes, self.jitter_s = [], {}, 0, 0.0
        self.begun_s, self._first_notes = 0.0, {}
        names = [f"p{index:02}" for index in range(members)]
        approved = ApprovedMembers(frozenset(names), smallest)
        self.peers = {name: Peer(self, name, approved) for name in names}

    def __getitem__(self, index):
        return self.peers[f"p{index:02}"]

    def running(self):
        return [peer for peer in self.peers.values() if peer.machine is not None]

    def start(self, peers=None):
        for peer in peers or self.peers.values():
            peer.start()
        return self

    def start_together(self, peers=None):
        """As `start`, without the notes about each single new link, which take most of the time
        of a large world."""
        self.begun_s = 3.5 * LEG_S
        for leg in range(4):
            self.after(leg * 1.1 * LEG_S, self._introduce)
        self.after(self.begun_s, self._introduce)
        return self.start(peers)

    def _introduce(self):
        notes, self._first_notes = self._first_notes, {}
        begun_s, self.begun_s = self.begun_s, 0.0
        for (sender, _), tell in notes.items():
            self.send(sender, Send(tell.note))
        self.begun_s = begun_s

    def after(self, seconds, action):
        heapq.heappush(self._queue, (self.now + seconds, next(self.numbers), action))

    def run(self, seconds=1000.0, until=lambda: False):
        """Until nothing happens any more, or for so long."""
        end = self.now + seconds
        while self._queue and self._queue[0][0] <= end and not until():
            self.now, _, action = heapq.heappop(self._queue)
            action()
        return self

    # Links.

    def link(self, one, other):
        pair = frozenset((one.name, other.name))
        if len(pair) == 2 and one.machine and other.machine and not self._cut[pair]:
            self._links[pair] = next(self.numbers)
            one.run(lambda: one.tell(events.Linked(other.name)))
            other.run(lambda: other.tell(events.Linked(one.name)))

    def unlink(self, one, other):
        if self._links.pop(frozenset((one.name, other.name)), None):
            one.run(lambda: one.tell(events.Unlinked(other.name)))
            other.run(lambda: other.tell(events.Unlinked(one.name)))

    def cut(self, one, other, lasts_s, *, is_noticed=True):
        """If it is not noticed, the link only stops carrying data."""
        pair = frozenset((one.name, other.name))
        self._cut[pair] += 1
        if is_noticed:
            self.unlink(one, other)
        else:
            self._links.pop(pair, None)

        def heal():
            self._cut[pair] -= 1
            self.link(one, other)

        self.after(lasts_s, heal)

    def reaches(self, one, other):
        is_awake = self.now >= max(one.stalled_until, other.stalled_until)
        return is_awake and frozenset((one.name, other.name)) in self._links

    def send(self, sender, tell):
        event = events.Received(sender.name, tell.note)
        if self.now < self.begun_s:  # only the last notes are sent, by `_introduce`
            self._first_notes[sender, type(tell.note)] = tell
            return
        for name in [tell.to] if tell.to else self.peers:
            pair = frozenset((sender.name, name))
            if (link := self._links.get(pair)) is None:
                continue

            def deliver(peer=self.peers[name], pair=pair, link=link):
                if self._links.get(pair) == link:
                    peer.run(lambda: peer.tell(event))

            due = self.now + LEG_S + self.jitter_s * self.draw.random()
            due = self._last_note[sender, name] = max(due, self._last_note[sender, name] + 1e-9)
            self.notes += 1
            self.after(due - self.now, deliver)

    # What happened.

    def models(self):
        return {peer.machine.joint for peer in self.running()}

    def groups(self):
        """The members of the completed sums, as numbers."""
        return [[int(name[1:]) for name in mask.members] for _, mask in self.completed.values()]

    def exposed(self):
        """The updates that are the difference of two sums. In the worst case, each sum for which
        all its members have masked has reached a curious member."""
        updates, sizes = defaultdict(set), {}
        for _, mask, update, _ in self.masked:
            updates[mask.sum_digest].add(update)
            sizes[mask.sum_digest] = len(mask.members)
        sums = {frozenset(some) for group, some in updates.items() if len(some) == sizes[group]}
        return {update for one in sums for update in one if one - {update} in sums}
