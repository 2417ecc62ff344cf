"""Refused tokens are counted in few entries of the audit log."""

import trio
import trio.testing

from daemon.control import refusals


def test_a_day_of_guessing_is_counted_in_few_short_entries(tmp_path, monkeypatch):
    entries = []

    async def note(*_, **details):
        entries.append(details)

    async def guess():
        counter = refusals.Refusals()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(counter.keep_writing, tmp_path)
            for minute in range(1440):
                counter.add({"client": (f"2001:db8::{minute}", 1)}, "wrong")
                await trio.sleep(60)
            nursery.cancel_scope.cancel()

    monkeypatch.setattr(refusals, "note", note)
    trio.run(guess, clock=trio.testing.MockClock(autojump_threshold=0))
    assert entries[0]["count"] == 1
    assert sum(entry["count"] for entry in entries) == 1440
    assert len(entries) < 40
    assert max(len(entry["addresses"]) for entry in entries) == refusals.MAX_ADDRESSES + 1
