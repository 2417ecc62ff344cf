"""A busy hub is asked again."""

from types import SimpleNamespace

import pytest

from gossipd.bases import hub


def waits_for(monkeypatch, refusals):
    """The list of waits, for a hub that first gives these statuses and headers."""
    waits = []

    def download(name, file, revision):
        if not refusals:
            return file
        cause, (status, headers) = OSError(), refusals.pop(0)
        cause.response = SimpleNamespace(status_code=status, headers=headers)
        raise OSError("not in the cache") from cause

    monkeypatch.setattr(hub, "_client", lambda: SimpleNamespace(hf_hub_download=download))
    monkeypatch.setattr(hub, "time", SimpleNamespace(sleep=waits.append))
    return waits


def test_it_waits_as_long_as_the_hub_asks(monkeypatch):
    refusals = [(503, {}), (429, {"Retry-After": "7"}), (429, {"RateLimit": '"api";r=0;t=90'})]
    waits, said = waits_for(monkeypatch, refusals), []
    assert hub.download("a/b", "main", "config.json", say=said.append).name == "config.json"
    assert waits == [1, 7, 90]
    assert "asking again in 90 s" in said[-1]


@pytest.mark.parametrize(
    ("refusal", "count"), [((503, {}), 5), ((429, {"Retry-After": "3600"}), 0), ((500, {}), 0)]
)
def test_the_waiting_ends(monkeypatch, refusal, count):
    waits = waits_for(monkeypatch, [refusal] * 9)
    with pytest.raises(hub.Unreachable):
        hub.download("a/b", "main", "config.json")
    assert len(waits) == count
