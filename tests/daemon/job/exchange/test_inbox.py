import pytest
import trio

from daemon.job.exchange.inbox import Inbox, Unfit, check_fit
from daemon.job.state.trust import LAYOUT, SIZE, WRONG_ROUND
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer

A, B = "a" * 52, "b" * 52


def offer(version, layout="l", size_bytes=8):
    return Offer(1, version, layout, size_bytes, 10, bytes(16))


class Links:
    """Stands for an overlay; `answer` completes a `fetch`."""

    def __init__(self):
        self.asked, self.ahead = [], []
        self._answers = {}

    def _slot(self, peer, version):
        return self._answers.setdefault((peer, version), trio.open_memory_channel(1))

    def answer(self, peer, version, answer):
        self._slot(peer, version)[0].send_nowait(answer)

    async def fetch(self, peer, scope, stream, version, *, check, progress, ahead):
        self.asked.append((peer, version))
        self.ahead.append(ahead)
        answer = await self._slot(peer, version)[1].receive()
        if isinstance(answer, Exception):
            raise answer
        check(answer)
        progress(answer.size_bytes, answer.size_bytes)
        return answer, bytearray(answer.size_bytes)


@pytest.fixture
def links():
    return Links()


@pytest.fixture
def refused():
    """(peer, cause) of all refusals."""
    return []


@pytest.fixture
def make(links, refused):
    def make(nursery):
        return Inbox(links, nursery, run="1-x", changed=lambda: None,
                     check=lambda stream, offer: check_fit(offer, "l", 8),
                     refuse=lambda peer, cause, _: refused.append((peer, cause)))  # fmt: skip

    return make


async def test_a_message_is_fetched_once_and_kept(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.pull(A, 3)
        inbox.pull(A, 3)
        links.answer(A, 3, offer(3))
        await trio.testing.wait_all_tasks_blocked()
        inbox.pull(A, 3)
    assert links.asked == [(A, 3)]
    received = inbox.got(A, 3)
    assert (received.version, len(received.vectors)) == (3, 8)
    assert inbox.got(A, 4) is None
    inbox.finish(3)
    assert inbox.got(A, 3) is None


async def test_a_newer_round_cancels_an_older_transfer(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.pull(A, 3)
        await trio.testing.wait_all_tasks_blocked()
        inbox.pull(A, 4)
        links.answer(A, 4, offer(4))
    assert inbox.got(A, 4)
    assert not inbox.failed(A, 3)


@pytest.mark.parametrize(
    "answer", [FetchFailed("gone"), offer(3, layout="another"), offer(3, size_bytes=800)]
)
async def test_a_failed_or_refused_message_is_not_requested_again(make, links, clock, answer):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.pull(A, 3)
        links.answer(A, 3, answer)
        await trio.testing.wait_all_tasks_blocked()
        inbox.pull(A, 3)
    assert inbox.failed(A, 3)
    assert inbox.got(A, 3) is None
    assert len(links.asked) == 1


async def test_a_lost_neighbours_transfer_is_cancelled_and_its_message_deleted(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.pull(A, 3)
        inbox.pull(B, 3)
        links.answer(B, 3, offer(3))
        await trio.testing.wait_all_tasks_blocked()
        inbox.forget(A)
        inbox.forget(B)
    assert inbox.got(B, 3) is None
    assert inbox.got(A, 3) is None


async def test_a_message_that_was_asked_ahead_counts_once_it_is_announced(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.ask(A, 3)
        await trio.sleep(7)
        links.answer(A, 3, offer(3))
        await trio.sleep(7)
        assert inbox.got(A, 3) is None
        inbox.pull(A, 3)
    assert inbox.got(A, 3)
    assert links.ahead == [True]
    assert inbox.transfer(A).duration_s(trio.current_time()) == 0  # the neighbour's work is no part


@pytest.mark.parametrize("fails_first", [True, False])
async def test_a_request_ahead_that_fails_costs_no_exchange(make, links, clock, fails_first):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.ask(A, 3)
        await trio.sleep(1)
        links.answer(A, 3, FetchFailed("this peer is starting"))
        if fails_first:
            await trio.sleep(1)
        inbox.pull(A, 3)
        await trio.sleep(1)
        links.answer(A, 3, offer(3))
    assert inbox.got(A, 3)
    assert links.ahead == [True, False]


async def test_a_message_of_another_stream_than_is_needed_is_dropped(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.ask(A, 3, "changes x 2")
        links.answer(A, 3, offer(3))
        await trio.sleep(1)
        inbox.pull(A, 3, "changes x 1")
        assert inbox.got(A, 3) is None
        links.answer(A, 3, offer(3))
    assert inbox.got(A, 3)


def test_layout_and_size_are_checked():
    check_fit(offer(1), "l", 8)
    with pytest.raises(FetchFailed, match="another layout"):
        check_fit(offer(1), "m", 8)
    with pytest.raises(FetchFailed, match="8 bytes offered instead of 9"):
        check_fit(offer(1), "l", 9)


@pytest.mark.parametrize(
    ("answer", "causes"),
    [
        (offer(3), []),
        (FetchFailed("gone"), []),  # not a refusal
        (offer(3, layout="another"), [LAYOUT]),
        (offer(3, size_bytes=4), [SIZE]),
        (offer(3, layout="another", size_bytes=4), [LAYOUT]),
        (offer(2), [WRONG_ROUND]),
        (offer(4), [WRONG_ROUND]),
        (offer(10**6), [WRONG_ROUND]),
    ],
)
async def test_refusals_have_a_cause(make, links, clock, refused, answer, causes):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.pull(A, 3)
        links.answer(A, 3, answer)
    assert refused == [(A, cause) for cause in causes]
    taken = not causes and not isinstance(answer, FetchFailed)
    assert (inbox.got(A, 3) is not None) is taken
    assert inbox.failed(A, 3) is not taken


async def test_a_message_that_was_given_up_is_neither_kept_nor_fetched(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.pull(A, 3)
        inbox.pull(B, 3)
        links.answer(B, 3, offer(3))
        await trio.testing.wait_all_tasks_blocked()
        for peer in (A, B):
            inbox.give_up(peer, 3)
            inbox.pull(peer, 3)
    assert (inbox.got(A, 3), inbox.got(B, 3)) == (None, None)
    assert len(links.asked) == 2


async def test_the_duration_of_a_transfer_is_known(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        assert inbox.transfer(A) is None
        inbox.pull(A, 3)
        await trio.sleep(7)
        assert inbox.transfer(A).duration_s(trio.current_time()) == pytest.approx(7)
        links.answer(A, 3, offer(3))
    await trio.sleep(7)
    assert inbox.transfer(A).duration_s(trio.current_time()) == pytest.approx(7)


def test_unfit_is_a_failed_transfer_with_a_cause():
    with pytest.raises(Unfit) as caught:
        check_fit(offer(1, layout="x" * 1000), "l", 8)
    assert caught.value.cause == LAYOUT
    assert isinstance(caught.value, FetchFailed)
    assert len(str(caught.value)) < 100  # a long name of a stranger's is cut
    with pytest.raises(Unfit) as caught:
        check_fit(offer(1, size_bytes=4), "l", 8)
    assert caught.value.cause == SIZE


async def test_a_link_may_be_lost_at_the_moment_of_an_announcement(make, links, clock):
    async with trio.open_nursery() as nursery:
        inbox = make(nursery)
        inbox.pull(A, 3)
        inbox.forget(A)
        inbox.pull(A, 3)
        links.answer(A, 3, offer(3))
    assert inbox.got(A, 3) is not None
