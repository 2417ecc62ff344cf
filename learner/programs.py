"""Runs one function in a child process, which may load PyTorch or a job's code.

The daemon and the command line use this, because they load neither themselves. The child is started
as:

    python -m learner.programs MODULE:FUNCTION [NICE]

It reads a question as JSON from standard input. It prints one JSON object: the `answer`, or the
`kind` and `message` of a mistake that the owner can correct.

Rules kept here:
- whatever else the child prints goes to standard error, also from libraries in C;
- a `Reach` lists what the child may access. It is enforced before the function is imported;
- with NICE, the child runs at that lower priority and with one thread, to spare the training;
- an answer is checked against its type, because a job's code may have written it;
- a child that ends without an answer fails with the kind DIED.
"""

from __future__ import annotations

import dataclasses
import gc
import importlib
import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, get_args, get_type_hints

import msgspec

from gossipd.messages import Message
from gossipd.system import channels, processes
from learner.errors import LearnerError, explaining_gpu_memory
from learner.questions import Answer, Question
from learner.sandbox.confinement import Reach, environment, program, with_home
from learner.schema import SchemaError

DIED = "died"
LOWEST_PRIORITY = 19  # nice(2)
# The end of the advice if the GPU runs out of memory.
WITHOUT_GPU = (
    'or use the CPU: set learner.device = "cpu" for a peer\'s models, and give --device cpu'
    " to predict"
)


class ProgramFailed(Exception):
    """The child has reported a mistake, or has died. `kind` is the kind of a LearnerError, or DIED.
    With DIED, `output` has the child's standard error.
    """

    def __init__(self, kind: str, message: Message | str, output: str = "") -> None:
        super().__init__(message)
        self.kind = kind
        self.output = output


@dataclass(frozen=True, slots=True)
class Call:
    """How to start the child."""

    command: list[str]
    environment: dict[str, str]
    stdin: bytes


def ask(
    question: Question[Answer], *, reach: Reach | None = None, nice: int | None = None
) -> Answer:
    """Start a child, and wait for its answer. Raises ProgramFailed, OSError."""
    with (
        prepared(question, reach=reach, nice=nice) as call,
        # The child inherits the question's open files, and finds them by `open_passed_files`.
        channels.passing_files(question.descriptors, call.environment) as options,
    ):
        done = processes.run(
            call.command,
            input=call.stdin,
            stdout=subprocess.PIPE,
            stderr=None if question.tells_progress else subprocess.PIPE,
            **options,
        )
    return answer_in(done, question)


@contextmanager
def prepared(
    question: Question[Any], *, reach: Reach | None = None, nice: int | None = None
) -> Iterator[Call]:
    """Yield the `Call` for a question. A sandboxed child's temporary home folder exists until the
    block ends. Raises OSError.
    """
    arguments = [question.answered_by] + ([] if nice is None else [str(nice)])
    with with_home(reach) as confined:
        command = [*program("learner.programs", confined), *arguments]
        yield Call(command, environment(confined), _encoded(question))


def answer_in(done: subprocess.CompletedProcess[bytes], question: Question[Answer]) -> Answer:
    """Parse the answer of a child that has ended. Raises ProgramFailed."""
    # A question's class derives from `Question[T]`, where T is the type of its answer.
    (question_type,) = type(question).__orig_bases__  # type: ignore[attr-defined]
    try:
        match json.loads(done.stdout):
            case {"kind": str(kind), "message": message}:
                raise ProgramFailed(kind, msgspec.convert(message, Message))
            case {"answer": raw_answer}:
                answer: Answer = msgspec.convert(raw_answer, get_args(question_type)[0])
                return answer
    except (ValueError, RecursionError, msgspec.ValidationError):
        pass  # reported below
    output = (done.stderr or b"").decode(errors="backslashreplace").strip()
    if processes.may_have_lacked_memory(done.returncode):
        reason = "was killed, probably because memory ran out"
    else:
        last_line = output.rpartition("\n")[2][:1000]
        reason = f"gave no answer (exit code {done.returncode})"
        if last_line:
            reason += f": {last_line}"
    raise ProgramFailed(DIED, f"gossipd's child process {reason}", output)


def _encoded(value: object) -> bytes:
    """Encode with `json`, which keeps NaN, infinity and the undecodable bytes of file names."""
    return json.dumps(value, default=dataclasses.asdict).encode()


# The child's side.


def function_named(name: str) -> Callable[[Any], object]:
    """The function MODULE:NAME, whose parameter is called `question`."""
    module, _, function = name.partition(":")
    function_object: Callable[[Any], object] = getattr(importlib.import_module(module), function)
    return function_object


def reply(function: Callable[[Any], object], asked: bytes) -> bytes:
    """Call the function with the encoded question, and return the JSON that the child prints."""
    question = msgspec.convert(json.loads(asked), get_type_hints(function)["question"])
    try:
        with explaining_gpu_memory(WITHOUT_GPU):
            return _encoded({"answer": function(question)})
    except LearnerError as error:
        return _encoded({"kind": error.kind, "message": error.message})
    except (SchemaError, OSError) as error:
        kind = "job" if isinstance(error, SchemaError) else "disk"
        return _encoded({"kind": kind, "message": Message.of(error)})


def main(name: str, nice: str = "") -> None:
    """Answer the question on standard input."""
    channels.open_passed_files()
    # Keep the real standard output for the answer, and send all other output to standard error.
    with open(os.dup(sys.stdout.fileno()), "wb") as answers:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        sys.stdout = sys.stderr
        gc.disable()  # speeds up the imports, whose objects are never garbage
        function = function_named(name)
        gc.freeze()  # later collections skip these objects too
        gc.enable()
        if nice:
            import torch

            processes.lower_own_priority(int(nice))
            torch.set_num_threads(1)
        answers.write(reply(function, sys.stdin.buffer.read()))


if __name__ == "__main__":
    main(*sys.argv[1:])
