"""Implements `gossipd.config`, which gives a script the hyperparameters of its experiment.

The defaults in the leader's script, and its flags `gossipd run --set`, give the values. A follower
gets them from the job. The daemon numbers the experiments from 1.

Rules kept here:
- a script gets values only under the keys that it declares, and of its defaults' types. A default
  of None stands for any type, and the leader may give None for any default;
- the call changes nothing at the daemon, so a program may import a script that makes it;
- a child process that makes the same call, such as a worker of a DataLoader, gets the same values;
- a child of `multiprocessing` that makes no call attaches with its parent's values, whether it was
  forked or spawned, as by Lightning's `ddp_spawn`.
"""

from __future__ import annotations

import contextlib
import copy
import difflib
import json
import multiprocessing
import numbers
import os
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from gossipd.client import TIMED_OUT, UNREACHABLE, ControlError, Target, call, locate
from gossipd.script.processes.preemption import refuse_if_preempted
from gossipd.script.processes.process_peers import is_alone
from gossipd.script.processes.ranks import current_ranks, in_first_process
from gossipd.script.protocol import Refused, wrong_flag
from gossipd.script.runs.arguments import read_positional
from gossipd.script.runs.code import own_digest
from gossipd.script.runs.config_values import (
    FRESH,
    SET,
    Config,
    Scalar,
    Value,
    config_in_words,
    why_no_config,
)
from gossipd.script.runs.old_daemon import refusal_for
from gossipd.script.terminal import Waiting

if TYPE_CHECKING:
    from gossipd.api.scripts import ExperimentStanding, FoundConfig

# The environment variable that passes the result of `config` on to child processes.
INHERITED = "GOSSIPD_CONFIG_OF_PARENT"
# If no other script trains the last experiment, a follower waits this long for the next one. The
# leader may start its command a little later than the other owners.
NEXT_EXPERIMENT_S = 30.0
FOR_NEXT_EXPERIMENT = (
    f"no experiment is being trained. Unless the leader begins one within {NEXT_EXPERIMENT_S:g} s,"
    " with gossipd run, this script goes through the last one"
)
FOR_STARTING_LEADER = "the leader's script is starting; its values come when it attaches"
TRUTH_VALUES = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
TYPE_NAMES = {
    bool: "true or false",
    int: "an integer",
    float: "a number",
    str: "a text",
    list: "a list",
}
NONE_TEXTS = ("None", "null")


@dataclass
class DeclaredConfig:
    """The hyperparameters with which this process trains.

    - `values`: the hyperparameters, by name;
    - `followed`: the number of the leader's experiment that the values are from; 0 if they are
      this script's own;
    - `experiments`: for each daemon's socket path, the number of the experiment to which the
      process has attached with these values.
    """

    values: Config = field(default_factory=dict)
    followed: int = 0
    experiments: dict[str, int] = field(default_factory=dict)


_declared = DeclaredConfig()
# By the number of an experiment that no script trains: the time at which a follower stops waiting
# for the next experiment.
_gives_up_at: dict[int, float] = {}


def config(data_dir: Any = None, /, *arguments: Any, **defaults: Any) -> dict[str, Any]:
    """Declare the script's settings, and return them with the values of its experiment.

    `defaults` are numbers, truth values, short texts, lists of these, or None. A tuple becomes a
    list. At the leader, `gossipd run --set lr=0.03` changes one; other values begin another
    experiment. Another peer's script gets the leader's values, and waits until there are some.
    Without a daemon, the script gets its own.

    `config(args, "lr", "epochs")` takes these defaults from argparse's namespace, and also sets the
    experiment's values there. `data_dir` is the daemon's data directory, as in `gossipd.attach`. It
    may be left out before a namespace.

    Call it once, before `attach`; with torch.distributed, after `init_process_group`.

    Raises TypeError or ValueError for other defaults, and Refused for a value whose key or type
    the script does not declare."""
    global _declared
    positional = read_positional([data_dir, *arguments])
    data_dir = positional.data_dir
    if duplicate_keys := positional.values.keys() & defaults.keys():
        raise TypeError(
            f"gossipd.config: {min(duplicate_keys)} is both an argument's name and a keyword"
        )
    declared = {
        key: _as_builtin(key, value) for key, value in (positional.values | defaults).items()
    }
    if reason := why_no_config(declared):  # the values are too many or too long, for example
        raise ValueError(f"gossipd.config: {reason}")
    flag_values = _values_from_flags(declared)
    call_key = json.dumps([declared, flag_values, fresh_after(), str(data_dir)])
    inherited = _inherited_config(call_key)
    followed, values = inherited or in_first_process(
        current_ranks(), lambda: _find_config(data_dir, declared, flag_values)
    )
    os.environ[INHERITED] = json.dumps([os.getpid(), call_key, followed, values])
    # A repeated call with the same result must keep `_declared.experiments`. The comparison uses
    # JSON, where 1, 1.0 and true differ.
    if json.dumps([followed, values]) != json.dumps([_declared.followed, _declared.values]):
        _declared = DeclaredConfig(values, followed)
    chosen = declared | flag_values | {key: _widened(values[key], declared[key]) for key in values}
    # Write the values into the namespace. With a `source`, this prints those that it replaces.
    source = "the leader's experiment" if followed else "--set"
    chosen = copy.deepcopy(chosen)  # the script may change a list, and must still find its run
    positional.set_values(chosen, source="" if inherited else source)
    return chosen


def declared_config() -> DeclaredConfig:
    """Return what the last call of `config` has declared; no values before the first."""
    global _declared
    # Only a child of `multiprocessing` inherits without a call. Any other is a program of its own.
    is_worker = multiprocessing.parent_process() is not None
    if is_worker and _declared == DeclaredConfig() and (inherited := _inherited_config()):
        followed, values = inherited
        _declared = DeclaredConfig(values, followed)
    return _declared


def fresh_after() -> int | None:
    """Return the job's version at the start of `gossipd run --fresh`; None without that flag. The
    flag asks for a new run in place of the one that the job had then.
    """
    text = os.environ.get(FRESH, "")
    return int(text) if text.isdecimal() else None


def set_texts() -> dict[str, str | None]:
    """Return the values of `gossipd run --set KEY=VALUE` by key, still as texts. Raises Refused."""
    try:
        texts = json.loads(os.environ.get(SET) or "{}")
        return {str(key): None if text is None else str(text) for key, text in texts.items()}
    except (ValueError, AttributeError):
        raise Refused(f"{SET} is for gossipd run; unset it, and write --set KEY=VALUE") from None


def why_await_next_experiment(answer: ExperimentStanding) -> str:
    """Return the reason why a follower should wait for a newer experiment than the one in the
    daemon's `answer`, or '' if it should not wait.
    """
    if not answer["experiment"]:
        return ""
    if answer["is_leader_starting"]:
        return FOR_STARTING_LEADER
    if not answer["is_idle"]:  # another script trains it now
        return ""
    now = time.monotonic()
    gives_up_at = _gives_up_at.setdefault(answer["experiment"], now + NEXT_EXPERIMENT_S)
    return FOR_NEXT_EXPERIMENT if now < gives_up_at else ""


def _as_builtin(key: str, value: Any) -> Value:
    if isinstance(value, list | tuple):
        return [_as_scalar(f"{key}[{place}]", item) for place, item in enumerate(value)]
    return None if value is None else _as_scalar(key, value)


def _as_scalar(key: str, value: Any) -> Scalar:
    """Convert a default to a built-in type: it may be NumPy's."""
    if isinstance(value, bool):
        return value
    if isinstance(value, str):
        return str.__str__(value)  # a plain str, even for a subclass with its own `__str__`
    if isinstance(value, numbers.Integral):
        return int(value)
    if isinstance(value, numbers.Real):
        return float(value)
    raise TypeError(
        f"gossipd.config: {key} is a {type(value).__name__}, but must be a number, a truth value or"
        " a short text. A list of these, and None, are possible too"
    )


def _values_from_flags(declared: Config) -> Config:
    """Read the flags --set by the types of the defaults. Raises Refused."""
    values = {}
    for key, text in set_texts().items():
        if key not in declared:
            close_matches = difflib.get_close_matches(key, declared, n=1)
            hint = (
                f"did you mean {close_matches[0]}?"
                if close_matches
                else f"it has: {', '.join(declared)}"
            )
            raise wrong_flag(f"--set {key}: the script's gossipd.config has no such key; {hint}")
        try:
            values[key] = _from_text(text, declared[key])
        except (KeyError, ValueError):
            default = f"because its default is {declared[key]!r}"
            reason = f"--set {key}={text}: it must be {_type_name(declared[key])}, {default}"
            raise wrong_flag(reason) from None
    if reason := why_no_config(values):
        raise wrong_flag(f"--set: {reason}")
    return values


def _from_text(text: str | None, default: Value) -> Value:
    """Read the value of a flag like `default`. A list is JSON, or has commas between its items.

    Raises KeyError or ValueError."""
    if text is None or isinstance(default, str):  # only `queue.add` gives None
        return text
    if text in NONE_TEXTS:
        return None
    if text.startswith("[") and (default is None or isinstance(default, list)):
        items: Value = json.loads(text)
        if not _fits(items, default):
            raise ValueError("its items have another type")
        return _widened(items, default)
    if isinstance(default, list):
        words = [word.strip() for word in text.split(",")] if text else []
        return [_scalar_from_text(word, _typical_item(default)) for word in words]
    return _scalar_from_text(text, default)


def _scalar_from_text(text: str, default: Scalar | None) -> Scalar:
    """Without a `default`, the text's form decides the type. Raises KeyError or ValueError."""
    if isinstance(default, bool):
        return TRUTH_VALUES[text.lower()]
    if default is not None:
        return type(default)(text)
    if text.lower() in ("true", "false"):
        return TRUTH_VALUES[text.lower()]
    for kind in (int, float):
        with contextlib.suppress(ValueError):
            return kind(text)
    return text


def _typical_item(default: list[Scalar]) -> Scalar | None:
    """Return an item with the type of all items; None if there is no such type."""
    return default[0] if len(set(map(type, default))) == 1 else None


def _type_name(default: Value) -> str:
    if isinstance(default, list) and (item := _typical_item(default)) is not None:
        return f"a list, each item {TYPE_NAMES[type(item)]}"
    return TYPE_NAMES.get(type(default), 'a value, or a list such as ["a", "b"]')


def _fits(value: Value, default: Value) -> bool:
    """Whether a script with this default may get the value."""
    if value is None or default is None:
        return True
    if isinstance(value, list) and isinstance(default, list):
        return all(_fits(item, _typical_item(default)) for item in value)
    return type(_widened(value, default)) is type(default)


def _inherited_config(call_key: str | None = None) -> tuple[int, Config] | None:
    """Return what `_find_config` gave the parent process, or None. `call_key` stands for the
    arguments of a call of `config`. If it is given, the parent's call must have had the same.
    """
    try:
        pid, key, followed, values = json.loads(os.environ.get(INHERITED, ""))
    except (ValueError, TypeError):
        return None
    # The process that has set the variable sees it too, but must not inherit from itself.
    return (followed, values) if pid != os.getpid() and call_key in (None, key) else None


def _find_config(
    data_dir: str | os.PathLike[str] | None, declared: Config, flag_values: Config
) -> tuple[int, Config]:
    """Return `followed` and `values`, as in `DeclaredConfig`."""
    own_digest()  # reads the files now: they may be edited while the script loads its data
    answer = None if is_alone() else _await_experiment(locate(data_dir=data_dir), flag_values)
    if answer is None or answer["leads"]:
        return 0, declared | flag_values
    _check_leader_values(answer["config"], declared)
    return answer["experiment"], answer["config"]


def _await_experiment(target: Target, flag_values: Config) -> FoundConfig | None:
    """Return the answer of `script.config` once there are values; None without a daemon."""
    waiting = Waiting()
    while True:
        refuse_if_preempted()
        try:
            params = {"values": flag_values, "fresh_after": fresh_after()}
            answer = call(target, "script.config", params)
        except ControlError as error:
            if error.exit_code == UNREACHABLE:
                return None  # `attach` says so, unless the script trains alone
            if error.exit_code != TIMED_OUT:
                raise refusal_for(error, target) from None
            waiting.pause(str(error))
            continue
        if answer["is_refused"]:
            raise Refused(answer["reason"])
        if not (reason := answer["reason"] or why_await_next_experiment(answer)):
            return answer
        waiting.pause(reason)


def _check_leader_values(values: Config, declared: Config) -> None:
    """Raise Refused unless the script declares each of the leader's values, with its type."""
    for key, value in values.items():
        shown = config_in_words({key: value})
        if key not in declared:
            raise Refused(
                f"the leader's experiment has {shown}, but this script's gossipd.config has no"
                " such key. Use the same script as the leader"
            )
        if not _fits(value, declared[key]):
            needs_float_default = type(value) is float and type(declared[key]) is int
            remedy = f", with the default {declared[key]}.0" if needs_float_default else ""
            raise Refused(
                f"the leader's experiment has {shown}, but this script's gossipd.config takes"
                f" {_type_name(declared[key])} there. Use the same script as the"
                f" leader{remedy}"
            )


def _widened(value: Value, default: Value) -> Value:
    """Convert an int to a float if the default is a float, also in a list."""
    if isinstance(value, list) and isinstance(default, list):
        has_floats = type(_typical_item(default)) is float
        return [float(item) if has_floats and type(item) is int else item for item in value]
    return float(value) if type(value) is int and type(default) is float else value
