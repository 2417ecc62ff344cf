import dataclasses
import json

import pytest

from gossipd.script.protocol import JsonChannel, Refused
from gossipd.script.transport.handshake import Hello, TooOld, Welcome
from learner.errors import LearnerError
from learner.script.greeting import read_hello

# The keys on the wire, which other releases rely on.
HELLO = {
    "version": 3,
    "parameters": [["weight", [2, 3]]],
    "buffers": [["mean", [2]]],
    "rest": {"tied": {"other": "weight"}, "constants": {}},
    "grown": True,
    "samples": 450,
    "batch_size": 32,
    "stepped": False,
    "came_trained": False,
    "untrained": True,
    "evaluates": True,
    "processes": 2,
    "pid": 7,
    "rate": 0.25,
    "facts": {"classes": ["cat", "dog"]},
    "frozen": ["base float32 0a 0b 1 1"],
    "small_frozen": [],
    "meaning": {"r": ["8"]},
    "by_clock": True,
    "uncorrected": "",
    "nesterov": False,
    "run": "2-0123456789abcdef",
    "run_finished": False,
    "optimizer": {"lr": "0.1"},
    "plans": True,
    "streams": True,
    "best": "+accuracy",
    "constants": ["order int64 0a 0a 0 0"],
}
WELCOME = {
    "pid": 8,
    "part": 1,
    "parts": 4,
    "buffers": True,
    "starts": False,
    "folders": True,
    "chooses": True,
    "segment_names": ["model", "sent"],
    "guards": True,
    "corrects": False,
    "joint": False,
    "missed": False,
    "personal_folder": "/data/checkpoints/2-0123456789abcdef/personal",
    "run": "2-0123456789abcdef",
    "optimizer": {"lr": "0.1"},
}


@pytest.mark.parametrize(("record_type", "message"), [(Hello, HELLO), (Welcome, WELCOME)])
def test_every_field_keeps_its_key_and_unknown_keys_are_ignored(record_type, message):
    record = record_type.from_message(message | {"of_a_later_release": 1})
    assert json.loads(json.dumps(record.to_message())) == message
    assert len(dataclasses.fields(record)) == len(message.keys() - {"chooses"})


def without(message, *keys):
    return {key: value for key, value in message.items() if key not in keys}


def test_a_welcome_before_the_last_release_is_refused():
    with pytest.raises(TooOld):
        Welcome.from_message(without(WELCOME, "personal_folder"))


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (without(HELLO, "came_trained"), "older than 0.9.0"),
        (without(HELLO, "parameters"), "malformed: 'parameters' is missing"),
        (HELLO | {"parameters": ["weight"]}, "malformed: 'parameters' cannot be"),
        (HELLO | {"samples": "many"}, "malformed: 'samples' cannot be 'many'"),
        (HELLO | {"facts": []}, "malformed: 'facts' cannot be"),
        ({"version": 4, "parameters": 1}, "speaks version 4"),
    ],
)
def test_a_hello_that_cannot_be_read_is_refused_with_the_reason(message, reason):
    with pytest.raises(LearnerError, match=reason):
        read_hello(message)


def test_a_learner_accepts_a_script_after_a_malformed_hello(learner, script, monkeypatch):
    send = JsonChannel.send

    def send_without_parameters(channel, kind, *, parameters=None, **fields):
        send(channel, kind, **fields)

    monkeypatch.setattr(JsonChannel, "send", send_without_parameters)
    scripts = [script()]

    def start_another(working):
        if len(scripts) == 1 and "'parameters' is missing" in working.no_script:
            monkeypatch.setattr(JsonChannel, "send", send)
            scripts.append(script())

    learner.between = start_another
    learner.configure()
    assert learner.round(1)[0].steps == 2
    learner.finish()
    assert isinstance(scripts[0].ended().error, Refused)
    assert scripts[1].ended().error is None
