"""Opens outgoing links: dials a peer's addresses, performs the handshake, and runs the link.

This module performs the machine's `Dial` effects, and reports the results as events. A dial's
target is a peer's id, or an address if the id is not known yet. In the handshake, this peer sends a
`Hello`, and the other peer answers with a `Welcome` or a `Refuse`. A peer that has no network yet
adopts the network of the peer that it dials.
"""

from __future__ import annotations

import logging
import secrets
from contextlib import suppress
from dataclasses import dataclass

import trio

from overlay.addresses import split_address, way_of
from overlay.identity.ids import is_id, short
from overlay.links.manager import LiveLinks
from overlay.machine.events import (
    Dial,
    DialBack,
    DialFailed,
    DialOutcome,
    Join,
    MetHomeless,
    Reached,
)
from overlay.machine.handshake import check_author, is_wrong_member, make_hello, objection
from overlay.machine.versions import read_versions
from overlay.membership.signatures import Forged
from overlay.membership.verification import believed
from overlay.transport.websocket import (
    ConnectionLost,
    DialRefused,
    HandshakeFailed,
    WebSocket,
    open_connection,
)
from overlay.wire.messages import (
    CONTROL,
    CONTROL_PATH,
    MAX_CONTROL_BYTES,
    Refuse,
    Revoked,
    Welcome,
)

log = logging.getLogger("gossipd.overlay")

# The most targets whose last failure is kept. Beyond that, the oldest is forgotten.
MAX_FAILURES = 256
MAX_CAUSES = 3  # the most causes kept for one dial, which may try several addresses and relays
MAX_CAUSE_LENGTH = 400  # in characters; another peer may have written the text


@dataclass(frozen=True, slots=True)
class DialFailure:
    """Why the last dial of a target has failed, to be shown to the user.

    - `cause`: the error messages;
    - `may_be_off`: true if all connections were refused or unanswered, as if no daemon ran there.
    """

    cause: str
    may_be_off: bool


class JoinFailed(Exception):
    """No link could be opened to the given address. `kind` is "refused", "unreachable" or
    "declined".
    """

    def __init__(self, kind: DialOutcome, reason: str) -> None:
        super().__init__(reason)
        self.kind = kind


class Declined(Exception):
    """One of the two peers has refused the link; `answer` contains the reason."""

    def __init__(self, answer: Refuse) -> None:
        super().__init__(answer.reason)
        self.answer = answer


class Connector:
    def __init__(self, links: LiveLinks) -> None:
        self.failures: dict[str, DialFailure] = {}  # by target, until a dial of it succeeds
        self._links = links
        # By address: the calls of `join` that wait for the dial's error, or for the peer's id.
        self._joins: dict[str, list[trio.MemorySendChannel[JoinFailed | str]]] = {}

    async def join(self, address: str) -> str:
        """Connect to the peer at `address`; returns its id. Raises JoinFailed. While this peer has
        no link at all, it keeps dialling the address after a failure."""
        split_address(address)  # raises ValueError for a malformed address
        send, receive = trio.open_memory_channel[JoinFailed | str](1)
        self._joins.setdefault(address, []).append(send)
        self._links.step(Join((address,)))
        result = await receive.receive()
        if isinstance(result, JoinFailed):
            raise result
        return result

    async def dial(self, dial: Dial) -> None:
        """Try the addresses in order, and run the first link that opens until it ends.

        If no link opens, report one outcome for the whole dial:
        - "declined" if the peer has answered, and one of the two peers has rejected the link;
        - "refused" if the port was closed at all direct addresses, which is evidence of a crash;
        - "unreachable" otherwise.
        """
        outcomes: set[DialOutcome] = set()
        reason = "has no address"
        crossed = False  # whether the two peers have dialled each other at the same time
        errors: list[Exception] = []
        for address in self._links.machine.reach.routes(dial):
            try:
                self._check_penalty(dial.target)
                await self._dial_address(dial, address)
                return
            except DialRefused as error:
                errors.append(error)
                outcomes.add("refused")
                reason = str(error)
            except Declined as error:
                errors = [error]
                outcomes = {"declined"}
                reason = str(error)
                crossed = error.answer.kind == "duplicate"
                self._handle_refusal(error.answer, dial.target)
                break
            except (OSError, ValueError, Forged, HandshakeFailed, ConnectionLost) as error:
                errors.append(error)
                # A failure through a relay says nothing about the target itself.
                if way_of(address) == "direct":
                    outcomes.add("unreachable")
                    reason = str(error)
            except Exception:
                log.exception("dial of %s failed: internal error", address)
                errors.append(RuntimeError("an internal error, which the log shows"))
                outcomes.add("unreachable")
                reason = "internal error"
        outcome = outcomes.pop() if len(outcomes) == 1 else "unreachable"
        log.debug("dial of %s: %s: %s", short(dial.target), outcome, reason)
        # Crossed dials are no failure for the user, because the other peer's dial makes the link.
        self._keep_failure(dial.target, [] if crossed else errors)
        self._links.step(DialFailed(dial.target, outcome, reason, crossed))
        self._finish_join(dial.target, JoinFailed(outcome, reason))

    def _keep_failure(self, target: str, errors: list[Exception]) -> None:
        """Remember a dial's errors for the user. Refused and unanswered connections come last,
        because they tell the least.
        """
        self.failures.pop(target, None)
        if not errors:
            return
        ranked = sorted(errors, key=_is_refused_or_silent)
        causes = list(dict.fromkeys(str(error)[:MAX_CAUSE_LENGTH] for error in ranked))
        may_be_off = all(map(_is_refused_or_silent, errors))
        self.failures[target] = DialFailure("; ".join(causes[:MAX_CAUSES]), may_be_off)
        if len(self.failures) > MAX_FAILURES:
            del self.failures[next(iter(self.failures))]

    async def dial_back(self, effect: DialBack) -> None:
        """Find out whether a linked member can be dialled: connect to each of its addresses, check
        who answers, and hang up.
        """

        async def try_address(address: str) -> None:
            with suppress(OSError, ValueError, DialRefused, HandshakeFailed):
                connected = await self._links.network.connect(address)
                await trio.aclose_forcefully(connected.stream)
                # The id is '' in a network without certificates.
                if connected.peer_id in ("", effect.peer):
                    self._links.step(Reached(effect.peer))

        with trio.move_on_after(effect.timeout_s + self._links.machine.dial_delay_s):
            async with trio.open_nursery() as nursery:
                for address in effect.addresses:
                    nursery.start_soon(try_address, address)

    async def _dial_address(self, dial: Dial, address: str) -> None:
        """Dial one address, and run the link until it ends. Raises if no link opens."""
        connection = open_connection(
            self._links.network, address, path=CONTROL_PATH, max_message_bytes=MAX_CONTROL_BYTES
        )
        with trio.CancelScope() as scope:
            # `dial_delay_s` is the extra time that this process needs if it is overloaded.
            scope.relative_deadline = dial.timeout_s + self._links.machine.dial_delay_s
            async with connection as (socket, verified_id):
                if is_wrong_member(dial.target, verified_id, self._links.machine.table):
                    raise HandshakeFailed(f"another peer answers there: {short(verified_id)}")
                try:
                    welcome, link_id = await self._shake_hands(dial.target, socket, verified_id)
                except Declined as error:
                    if error.answer.kind == "duplicate" and verified_id in self._links.by_peer:
                        # The link that the join has asked for exists already.
                        self._finish_join(dial.target, verified_id)
                    raise
                scope.deadline = float("inf")  # the timeout limits the handshake, not the link
                peer = welcome.record.peer_id
                self._check_penalty(peer)  # again, because the target may be only an address
                self._finish_join(dial.target, peer)
                self.failures.pop(dial.target, None)
                await self._links.run(
                    socket, link_id, welcome, way_of(address), target=dial.target, address=address
                )
        if scope.cancelled_caught:
            raise TimeoutError(f"no answer from {address}")

    def _check_penalty(self, peer: str) -> None:
        if wait_s := self._links.penalty_s(peer):
            reason = f"it exceeded a limit of this peer, which refuses it for {wait_s} s"
            raise Declined(Refuse("busy", reason))

    async def _shake_hands(
        self, target: str, socket: WebSocket, verified_id: str
    ) -> tuple[Welcome, bytes]:
        """Exchange hello and welcome; returns the welcome and the new link's id."""
        links = self._links
        machine = self._links.machine
        link_id = secrets.token_bytes(16)
        adopting = links.may_adopt()
        now = trio.current_time()
        hello = make_hello(
            machine, instance=links.instance, link_id=link_id, adopting=adopting, now=now
        )
        # Count this handshake, so that the acceptor knows that this peer's network may change. Two
        # peers that dial each other could otherwise each join the other's network.
        links.adopting += int(adopting)
        try:
            await socket.send(CONTROL.encode(hello))
            answer = CONTROL.decode(await socket.receive())
        finally:
            links.adopting -= int(adopting)
        if isinstance(answer, Refuse):
            raise self._error_for(answer, target, verified_id)
        if not isinstance(answer, Welcome):
            raise HandshakeFailed("the answer to the hello is not a welcome")
        if answer.record.peer_id == machine.table.my_id:
            raise HandshakeFailed("the other peer uses this peer's id")
        # Another link may have given this peer a network in the meantime.
        adopting = adopting and links.may_adopt()
        # This peer may reject the link too, for example if the other's certificate has expired.
        refuse = check_author(answer.record, verified_id, links.signer)
        refuse = refuse or objection(answer, machine, adopting=adopting, now=trio.current_time())
        if refuse is not None:
            raise Declined(refuse)
        if adopting:
            links.adopt(answer.network)
        return answer, link_id

    def _error_for(self, refuse: Refuse, target: str, verified_id: str) -> Exception:
        """Return the error to raise for a refusal. Tell the owner of a conflict of versions."""
        if refuse.kind == "version" and (spoken := read_versions(refuse.reason)):
            address = "" if is_id(target) else target
            self._links.speaks_otherwise(verified_id or target, address, *spoken)
        # This peer itself, or a peer of another network, answers at the member's address. So the
        # member has not declined, and its other addresses are still worth a try.
        if refuse.kind in ("self", "network") and is_id(target):
            return HandshakeFailed(refuse.reason)
        return Declined(refuse)

    def _handle_refusal(self, refuse: Refuse, target: str) -> None:
        """Use what a refusal may carry. If neither peer has a network yet, its `candidacy` says who
        should found one. Its `revocation` may prove that this peer was revoked.
        """
        links = self._links
        if refuse.candidacy is not None:
            links.step(MetHomeless(refuse.candidacy, target))
        revocation = refuse.revocation
        if revocation is not None and revocation.peer_id == links.machine.table.my_id:
            # `believed` checks the signature, and drops a revocation that is known or has ended.
            with suppress(Forged):
                verified = believed(Revoked((revocation,)), links.signer, links.machine.table)
                if isinstance(verified, Revoked) and verified.revocations:
                    links.revoke(revocation)

    def _finish_join(self, target: str, result: JoinFailed | str) -> None:
        for waiter in self._joins.pop(target, []):
            waiter.send_nowait(result)


def _is_refused_or_silent(error: Exception) -> bool:
    """Whether an error shows only that no daemon has answered, and not that a proxy has failed."""
    if isinstance(error, DialRefused):
        return not error.has_proxy_failed
    return isinstance(error, TimeoutError)
