"""Global flags at any place, and the groups of gossipctl's help."""

import argparse
import re

import pytest

from cli import gossipctl

PARSER = gossipctl.parser()


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("status --data-dir a --timeout=3", {"data_dir": "a", "timeout": 3}),
        ("train --json --job status pause", {"job": "status", "json": True}),
        ("--job a status --job b", {"job": "b"}),
        ("--data a status", {"data_dir": "a"}),
        ("job join x --data a --data-dir b", {"data": "a", "data_dir": "b"}),
        ("job join x --dat a", {"data": "a", "data_dir": None}),
        ("invite --u 2 --s lake", {"uses": 2, "site": "lake", "url": None, "socket": None}),
        ("allow a --job b c", {"names": ["a", "c"], "job": "b"}),
        ("compare t.py --job a", {"script": ["t.py", "--job", "a"], "job": None}),
        ("compare --limit 3 --job a t.py --json", {"script": ["t.py", "--json"], "job": "a"}),
        ("block -- --job", {"peer": "--job", "job": None}),
    ],
)
@pytest.mark.study
def test_each_flag_reaches_its_parser(words, expected):
    parsed = vars(PARSER.parse_args(words.split()))
    assert {name: parsed[name] for name in expected} == expected


@pytest.mark.parametrize("words", ["status --job", "status --job --watch"])
def test_a_missing_value_is_named(ctl, words):
    code, _, err = ctl(*words.split())
    assert code == 2
    assert "--job: expected one argument" in err


def flags_below(parser):
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from command._option_string_actions
                yield from flags_below(command)


def test_no_global_flag_hides_a_flag_of_a_command_or_its_abbreviation():
    names = tuple(PARSER._option_string_actions.keys() - {"-h", "--help", "--json"})
    assert [flag for flag in flags_below(PARSER) if flag.startswith(names)] == []


def test_the_help_has_each_command_once_and_the_daily_ones_first():
    text = PARSER.format_help()
    listed = re.findall(r"^  ([a-z]+) ", text, re.MULTILINE)
    assert sorted(listed) == sorted(PARSER._commands.choices)
    assert listed[0] == "status"
    assert "every day:\n  status" in text
