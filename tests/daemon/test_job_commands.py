"""Advice about an added job names that job in its commands."""

import logging

import pytest

from cli.control.jobs import job as shown_job
from daemon.catalogue import Terms
from daemon.control.errors import RpcError
from daemon.job_commands import text_with_job, with_job
from gossipd.messages import Message, Remedy
from gossipd.system.shell import quote
from learner.job.settings import Job


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("see: gossipctl status.", "see: gossipctl --job b status."),
        (
            "gossipctl train stop and gossipctl train start",
            "gossipctl --job b train stop and gossipctl --job b train start",
        ),
        ("gossipctl --job a job approve", None),
        ("gossipctl job join a, or gossipctl invite --site NAME", None),
        ("gossipctl waits for it", None),
    ],
)
def test_only_commands_about_one_job_get_its_name(text, expected):
    assert text_with_job(text, "b") == (expected or text)
    assert text_with_job(text, "") == text


def test_a_quoted_argument_stays_as_it_is():
    name = "it's gossipctl status; x"
    text = text_with_job(f"gossipctl job begin --without {quote(name)}", name)
    assert text == f"gossipctl --job {quote(name)} job begin --without {quote(name)}"
    assert text_with_job(text, name) == text


def test_the_page_keeps_its_wording():
    message = Message("it waits", Remedy("gossipctl job approve", page="approve it"))
    assert with_job(message, "b").for_page() == message.for_page()


async def test_all_advice_about_an_added_job_names_it(peers, caplog):
    caplog.set_level(logging.INFO)
    approve = "gossipctl --job second job approve"
    async with peers() as start:
        a, b = await start("a", job=Job()), await start("b", learner={"approve": "always"})
        await b.until(lambda: b.job.posted)
        await a.catalogue.add(Job(name="second"), Terms())
        await b.until(lambda: len(b.catalogue.shown()) == 2)
        await b.call("job.join", name="second")
        second = b.catalogue.jobs()[1]
        await b.until(lambda: second.local.progress.status.reason_code)
        assert approve in caplog.text
        assert approve in str(await b.call("node.doctor", about=second))
        assert approve in shown_job(await b.call("job.show", about=second), "second")
        with pytest.raises(RpcError, match=approve):
            await b.call("job.repeat", about=second)
        await b.call("job.decline", about=second)
        assert approve in (await b.call("node.status", about=second))["headline"]["advice"]
        assert "--job" not in (await b.call("node.status"))["headline"]["advice"]
