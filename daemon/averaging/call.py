"""Runs one call: gathers the members that call with the same key, and sums until a sum succeeds.

The members exchange their shares, and then their slices. An *attempt* is one agreement on the sum
group (`callers`), followed by one sum. `MaskForGroup` describes that group, even for a sum without
masks.

Rules kept here:
- an unmasked sum that fails is repeated by the remaining members. A masked sum is never repeated,
  because two sums that differ by a member reveal that member's values;
- if a member is lost when only some members have its slice, these members complete the sum. The
  others then fetch the mean from them, so that the group does not end with two means;
- a call that has its mean stays until the other members have the mean too, because its daemon may
  end with the call;
- blobs go only to the members of their sum, and each blob is entered into the owner's log of sent
  data.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence

import trio
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from daemon.averaging.arithmetic import SCOPE, Arithmetic
from daemon.averaging.callers import Callers, digest
from daemon.averaging.layout import Layout
from daemon.averaging.partners import Partners
from daemon.averaging.request import AverageFailed, Mean, Request
from daemon.averaging.used_key import UsedKey
from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.events import MaskForGroup
from daemon.job.exchange.sums.transfers import RETRY_S, SHARE, SLICE, Incoming, Served, all_reduce
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.sum_notes import Ready
from learner.job.secure_sums import MAX_MEMBERS
from learner.protocol import means
from learner.protocol.channel import Buffer
from learner.protocol.shared_memory import Payload
from learner.protocol.sums import Term
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.transport.websocket import open_unwrapping_nursery
from overlay.wire.messages import Offer, Want

# The stream name of a whole mean. The log of sent data uses this word for a slice too.
WHOLE = "mean"
BAD_NUMBER = "NaN, an infinity or an integer beyond 2**53"


class Call:
    """This peer's part in the next mean of a key.

    `values` are the bytes of the caller's tensors, and `exponents` come from `check_values`. `used`
    is what this peer remembers about the key from earlier calls.
    """

    def __init__(
        self,
        partners: Partners,
        arithmetic: Arithmetic,
        *,
        request: Request,
        layout: Layout,
        values: memoryview,
        exponents: tuple[int, int],
        used: UsedKey,
    ) -> None:
        self._local = partners.local
        self._partners = partners
        self._arithmetic = arithmetic
        self._layout = layout
        self._values = values
        self._exponents = exponents
        self.request = request
        # `request.after` is the number of the key's last mean, as the caller states it. It may be
        # too high, so `last_number` does not depend on it until this call's mean exists.
        after = used.number if request.after is None else request.after
        self._number = after + 1  # of this call's mean
        self.last_number = used.number  # of the last mean that this peer knows of
        # The name under which the blobs of this mean are fetched; it is equal at all callers.
        self.scope = f"{SCOPE}#{digest((request.key, after))}"
        self.callers = Callers(partners, request, layout, used, after=after)
        self._served = Served()  # the shares and slices that this peer gives to the others
        # The groups of this call's attempts, by their digests.
        self._attempts: dict[str, MaskForGroup] = {}
        self._mean_group = ""  # the digest of the mean's group
        # The members whose data were missing when the last attempt ended.
        self._awaited: Iterable[str] = ()
        self.mean: Mean | None = None

    async def run(self, deadline: float, on_mean: Callable[[Mean], Awaitable[None]]) -> Mean:
        """Compute the mean by `deadline`, a time on Trio's clock. Raises AverageFailed.

        `on_mean` is called with the mean before the other members hear that this peer has it.
        """
        callers = self.callers
        try:
            callers.begin(deadline)
            with trio.move_on_at(deadline):
                async with open_unwrapping_nursery() as nursery:
                    nursery.start_soon(callers.run)
                    while self.mean is None:
                        if callers.is_over:  # another member has the mean
                            await self._fetch_mean()
                        else:
                            await self._attempt(nursery)
                    with trio.CancelScope(shield=True):  # short: it only copies the mean
                        await on_mean(self.mean)
                    # Go on serving blobs until the others have the mean too. If the deadline ends
                    # that wait, the call still succeeds.
                    callers.leave(summed=self._mean_group)
                    await callers.until(lambda: not self._still_summing())
                    nursery.cancel_scope.cancel()
            if self.mean is None:
                raise callers.mismatch() or self._timed_out()
            return self.mean
        finally:
            callers.leave()

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return a share, a slice or the whole mean for a member. Raises FetchFailed."""
        kind = want.stream.partition(" ")[0]
        if kind in (SHARE, SLICE):
            blob = await self._served.find(peer, want)
        elif self.mean is not None and peer in self.mean.weights:
            data = await trio.to_thread.run_sync(b"".join, self.mean.parts)
            # A blob's field `layout` has the group's digest here, which `_fetch_mean` checks.
            blob = Blob(version=1, layout=self._mean_group, weight=0, data=data)
        else:
            raise FetchFailed("you are in no mean of this peer with that key")
        if self._local.trust.blocks(peer):
            raise FetchFailed("this peer's owner has blocked you")
        share_label = "masked tensor" if self.request.is_masked else "tensor"
        label = share_label if kind == SHARE else WHOLE
        self._local.sent.add(peer, "", label, round=0, size=len(blob.data))
        return blob

    # The steps.

    async def _attempt(self, nursery: trio.Nursery) -> None:
        """Agree on a group, and sum with it once. This sets `self.mean` if the sum succeeds."""
        callers = self.callers
        # Without masks, the public key is used only to name the transfers.
        secret = X25519PrivateKey.generate()
        public_key = secret.public_key().public_bytes_raw()
        # `Incoming` fetches the others' shares and slices. It was written for a training
        # run, so this mean poses as round 1 of a run. The group's size is not known yet, so it gets
        # the length of a slice for each possible size.
        incoming = Incoming(
            self._local,
            nursery,
            run=self.scope,
            number=1,
            key=public_key,
            sizes={self._slice_bytes(count) for count in range(1, MAX_MEMBERS + 1)},
            on_event=callers.handle,
            wake=callers.wake,
        )
        try:
            # Request the data of the kept group in advance, which saves a round trip.
            incoming.ask(callers.kept_group)
            group = await callers.agree(Ready(public_key, self.request.weight, self._exponents))
            if group is None:
                return
            self._attempts[group.sum_digest] = group
            incoming.on_group(group, self._slice_bytes(len(group.members)))
            parts = await self._sum(group, secret, incoming)
            if parts is not None:
                self._served.keep_slice()  # slower members may still have to fetch it
                self._set_mean(group, parts)
                return
        finally:
            self._awaited = incoming.awaited().awaited
            incoming.close()
            self._served.end_sum()
        self._on_failed_sum(group)
        await trio.sleep(RETRY_S)

    def _on_failed_sum(self, group: MaskForGroup) -> None:
        """Report why the sum of a group has failed, before `run` tries again.

        For a masked sum, raise AverageFailed instead, unless another member has the mean.
        """
        callers = self.callers
        given_up = callers.given_up
        assert given_up is not None
        if given_up.cause is events.Cause.GAVE_UP and (lost := callers.lost(group.members)):
            # Another member gave up first, but the real cause is a lost member.
            given_up = events.GiveUp(events.Cause.GONE, lost)
        # A cause's value is its text, with {} for the members to blame.
        reason = given_up.cause.value.replace("{}", self._names(given_up.peers))
        if self.request.is_masked and not callers.is_over:
            remedy = "a masked average is not repeated with fewer members; call again with all"
            raise AverageFailed("lost", reason, remedy, given_up.peers)
        data = {"key": self.request.key, "reason": reason, "peers": list(given_up.peers)}
        self._local.report("average.retry", data)

    async def _sum(
        self, group: MaskForGroup, secret: X25519PrivateKey, incoming: Incoming
    ) -> Sequence[Payload] | None:
        """Sum with a group. Returns the mean's bytes in one or more buffers, or None if the
        attempt was given up.
        """
        dtype_counts = self._layout.dtype_counts
        is_masked = self.request.is_masked
        terms = _terms(group, is_masked=is_masked)
        own_index = list(group.members).index(self._local.overlay.my_id)
        own_values: Buffer = self._values
        if is_masked:
            masking = means.MaskValues(
                dtype_counts, terms, secret.private_bytes_raw(), group.sum_digest.encode()
            )
            own_values = await self._compute(group, masking, own_values)

        async def add(shares: list[Payload]) -> Buffer:
            command = means.ReduceShares(dtype_counts, terms, is_masked, own_index)
            return await self._compute(group, command, own_values, *shares)

        # `all_reduce` cuts `shares` into one equal share for each member. The values are followed
        # by zeros, which fill the last share.
        shares = memoryview(own_values)[: len(terms) * self._slice_bytes(len(terms))]
        own_slice = await all_reduce(
            group, shares, self._served, incoming, add=add, wait=self._wait
        )
        if own_slice is None:
            return None
        slices = incoming.take(SLICE)
        slices.insert(own_index, own_slice)
        # `OpenMean` decodes masked slices. Unmasked ones hold the mean, and are only checked.
        mean = await self._compute(group, means.OpenMean(dtype_counts, terms, is_masked), *slices)
        if is_masked:
            return [mean]
        size = self._slice_bytes(len(terms))
        # All slices have the same size, so the last ones end with padding. Cut that off: for 40
        # bytes in three slices of 16, keep 16, 16 and 8.
        used_sizes = (
            max(0, self._layout.size_bytes - index * size) for index in range(len(slices))
        )
        return [memoryview(data)[:count] for data, count in zip(slices, used_sizes, strict=True)]

    async def _fetch_mean(self) -> None:
        """Fetch the mean from a member that has completed a sum in which this peer took part. If
        the transfer fails, `self.mean` stays None.

        Raises AverageFailed if the mean was made without this peer.
        """
        callers = self.callers
        donors = callers.agreement.donors
        # A donor has the mean. Its `standing` is the last state that it has reported, in which
        # `joint.digest` names the group of that mean. If there is no donor, or none of this call's
        # attempts had that group, this peer is not in the mean.
        standing = callers.agreement.members[donors[0]].standing if donors else None
        group = self._attempts.get(standing.joint.digest) if standing else None
        if group is None:
            self.last_number = max([self._number, *callers.last_numbers.values()])
            raise self._late({*donors, *callers.last_numbers})

        def check(offer: Offer) -> None:
            if (offer.layout, offer.size_bytes) != (group.sum_digest, self._layout.size_bytes):
                raise FetchFailed("it offers another mean")

        try:
            _, mean = await self._local.overlay.fetch(donors[0], self.scope, WHOLE, 1, check=check)
        except FetchFailed:
            callers.handle(events.NotGiven(donors[0]))
            return
        checked, _ = await self._arithmetic.compute(
            means.CheckValues(self._layout.dtype_counts, is_masked=False), mean
        )
        if checked.invalid is not None:
            raise self._bad_number_from(donors[0])
        self._set_mean(group, [mean])

    def _set_mean(self, group: MaskForGroup, parts: Sequence[Payload]) -> None:
        weights = {peer: ready.weight for peer, ready in group.members.items()}
        self.mean = Mean(parts, weights, self._number, self.callers.audience(weights))
        self.last_number = self._number
        self._mean_group = group.sum_digest

    def _still_summing(self) -> set[str]:
        """Return the other members of the mean that do not have it yet, and are still calling."""
        assert self.mean is not None
        return self.callers.others() & self.mean.weights.keys()

    async def _wait(self, is_done: Callable[[], bool]) -> bool:
        """Wait until `is_done`, and return True; or return False if the agreement gives up."""
        await self.callers.until(lambda: self.callers.given_up or is_done())
        return self.callers.given_up is None

    async def _compute(
        self, group: MaskForGroup, command: means.MeanCommand, *payload: Payload
    ) -> Buffer:
        """Run a command in the process that does the arithmetic, and return its bytes. Raises
        AverageFailed if a member has sent a bad number, or if the values cannot be summed.
        """
        reply, data = await self._arithmetic.compute(command, *payload)
        if reply.invalid is not None:  # the sender's index in the group
            raise self._bad_number_from(list(group.members)[reply.invalid])
        if reply.problem:
            remedy = "check that all run the same gossipd, with weights within a factor of 2**40"
            raise AverageFailed("values", reply.problem, remedy)
        return data

    def _slice_bytes(self, members: int) -> int:
        return means.slice_bytes(
            self._layout.dtype_counts, members, is_masked=self.request.is_masked
        )

    # Errors.

    def _bad_number_from(self, peer: str) -> AverageFailed:
        text = f"{self._names([peer])} has sent {BAD_NUMBER}"
        return AverageFailed("values", text, "leave it out with peers=, or block it", [peer])

    def _late(self, peers: set[str]) -> AverageFailed:
        """Return the error for a mean that `peers` have completed without this peer."""
        shared_this_call = bool(peers & self.callers.ever_called)
        # If none of these members took part in this call, the caller's `after` is simply outdated.
        if self.request.after is not None and not shared_this_call:
            return outdated(self.request, self.last_number, peers)
        text = (
            f"this call is late: the mean with the key {self.request.key!r} is already complete at"
            f" {self._names(peers)}"
        )
        remedy = "call again for its next mean, or give all a higher min_peers or grace"
        if shared_this_call:
            text = f"{self._names(peers)} made the mean {self.request.key!r} without this peer"
            remedy = "its sum had begun, or the members differ in min_peers, peers= or their blocks"
        if len(self.callers.ever_called) >= MAX_MEMBERS:
            remedy = f"a mean has at most {MAX_MEMBERS} members; use several keys"
        return AverageFailed("late", text, remedy, peers)

    def _timed_out(self) -> AverageFailed:
        """Say at which stage the call was stuck."""
        request = self.request
        callers = self.callers
        others = callers.others()
        remedy = "raise the timeout"
        # A group was agreed, but its transfers were not complete.
        if callers.mask is not None and callers.given_up is None and self._awaited:
            peers = set(self._awaited)
            reason = f"the data of {self._names(peers)} have not arrived"
        elif len(others) + 1 < request.min_peers:
            gave_up = callers.ever_called - others
            peers = callers.absent() | gave_up
            reason = f"it needs {request.min_peers} members, and has {len(others) + 1}"
            if peers - gave_up:
                reason += f"; no call came from {self._names(peers - gave_up)}"
            if gave_up:
                reason += f"; {self._names(gave_up)} called, but gave up or lost the connection"
            remedy = f"check the others' key and peers=, and gossipctl members, or {remedy}"
            if other_means := {p: n for p, n in callers.other_numbers.items() if p in peers}:
                peer, number = max(other_means.items(), key=lambda entry: entry[1])
                reason += f"; {self._names([peer])} called for mean {number}, not {self._number}"
                remedy = "all must give the same after=; see: gossipd manual average"
        else:
            peers = set(others)
            reason = f"no group was agreed with {self._names(peers) or 'other members'}"
            remedy = f"give all the same min_peers, peers= and blocks, or {remedy}"
        text = f"no mean with the key {request.key!r} within {request.timeout_s:g} s: {reason}"
        return AverageFailed("timeout", text, remedy, peers)

    def _names(self, peers: Iterable[str]) -> str:
        return self._local.names_of(peers)


async def check_values(
    arithmetic: Arithmetic, local: LocalPeer, *, layout: Layout, values: memoryview, is_masked: bool
) -> tuple[int, int]:
    """Check this peer's values. Raises AverageFailed if they cannot be averaged.

    Returns two exponents (f, i): all floats are below 2**f in magnitude, and all integers below
    2**i. A masked sum needs them to round the values to integers. Without masks, both are 0.
    """
    checked, _ = await arithmetic.compute(means.CheckValues(layout.dtype_counts, is_masked), values)
    me = [local.overlay.my_id]
    if checked.invalid is not None:
        name = layout.name_at(checked.invalid)[:200]
        text = f"the tensor {name!r} of this peer, {local.names_of(me)}, has {BAD_NUMBER}"
        raise AverageFailed("values", text, "nothing was sent; mend it, or leave it out", me)
    if checked.problem:
        remedy = "nothing was sent; leave the largest numbers out, or scale them down"
        raise AverageFailed("values", checked.problem, remedy, me)
    return checked.exponents


def outdated(request: Request, last_number: int, peers: Iterable[str] = ()) -> AverageFailed:
    """Return the error for a call whose `after` is not the key's last mean."""
    text = (
        f"this call is late: it follows mean {request.after} of the key {request.key!r}, whose last"
        f" mean is {last_number}"
    )
    remedy = "go on from last_mean, or use a new key for a new run"
    return AverageFailed("late", text, remedy, peers)


def _terms(group: MaskForGroup, *, is_masked: bool) -> tuple[Term, ...]:
    """Describe a group for the process that computes, with normalized weights. Raises AverageFailed
    if the weights give no mean.
    """
    weights = [ready.weight for ready in group.members.values()]
    # Only the ratios of the weights matter. The masking requires that the smallest is 1.
    unit = min(weights) if is_masked else max(weights)
    if not unit:
        text = "a weight of a masked average is 0" if is_masked else "all weights are 0"
        raise AverageFailed("values", text, "give a positive weight")
    return tuple(
        Term(peer, ready.key, ready.weight / unit, (ready.exponents[0], ready.exponents[1]))
        for peer, ready in group.members.items()
    )
