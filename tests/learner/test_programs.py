"""What a caller gets of a child process that answers, refuses, prints, lies or dies."""

import subprocess
from typing import get_type_hints

import pytest

from learner import programs, questions
from learner.programs import DIED, ProgramFailed, answer_in, ask
from learner.questions import CheckCode, Checked, TryGpu

pytestmark = pytest.mark.cold


def brought(code):
    return CheckCode(["net.py:make"], f"import os\n{code}\ndef make(): ...")


def test_what_the_code_of_a_job_prints_is_not_taken_for_the_answer():
    assert ask(brought("print('{'); os.write(1, b'[')")) is None


@pytest.mark.cold
@pytest.mark.parametrize(
    ("code", "kind", "message"),
    [
        ("raise ValueError('no weights')", "job", "no weights"),
        ("os.write(2, b'a\\nlast words'); os._exit(7)", DIED, r"exit code 7\): last words"),
        ("os._exit(0)", DIED, "gave no answer"),
        pytest.param("os.kill(os.getpid(), 9)", DIED, "memory", marks=pytest.mark.posix("SIGKILL")),
    ],
)
def test_a_failure_has_its_kind_and_reason(code, kind, message):
    with pytest.raises(ProgramFailed, match=message) as failed:
        ask(brought(code))
    assert failed.value.kind == kind


@pytest.mark.parametrize(
    "printed", [b"[]", b'{"answer": {"fits": "yes"}}', b"\xff", b'{"kind": 1}']
)
def test_an_answer_of_another_form_is_no_answer(printed):
    with pytest.raises(ProgramFailed, match="gave no answer"):
        answer_in(subprocess.CompletedProcess([], 0, printed), TryGpu(""))


def test_a_file_name_that_is_not_utf_8_crosses_unchanged():
    def function(question: TryGpu):
        return Checked(True, [question.device])

    question = TryGpu("Z\udcfcrich")
    with programs.prepared(question) as call:
        done = subprocess.CompletedProcess([], 0, programs.reply(function, call.stdin))
    assert answer_in(done, question).lines == [question.device]


@pytest.mark.parametrize("kind", questions.Question.__subclasses__())
def test_each_question_has_a_function_that_takes_it(kind):
    assert get_type_hints(programs.function_named(kind.answered_by))["question"] is kind
