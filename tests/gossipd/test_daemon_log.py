"""Reading a daemon's log while the daemon writes to it."""

import io
import json
from pathlib import Path

import pytest

from gossipd.daemon_process import DaemonLog, LogWarning

FACTS = {"pid": 7, "control": ["unix:control.sock"]}
WARNING = "2026-01-01 12:00:00,000 WARNING gossipd: the issuer is away\n"
WHOLE_LOG = f"{WARNING}{json.dumps(FACTS)}\n{WARNING}".encode()


class GrowingFile(io.FileIO):
    """A file that gets its next piece whenever a reader has reached its end."""

    def __init__(self, path, pieces):
        super().__init__(path)
        self._pieces = pieces

    def readinto(self, buffer):
        count = super().readinto(buffer)
        if not count:
            self._grow()
        return count

    def readall(self):
        content = super().readall()
        self._grow()
        return content

    def _grow(self):
        with open(self.name, "ab") as file:
            file.write(next(self._pieces, b""))


@pytest.mark.parametrize(
    "cut",
    [10, len(WARNING) + 10, len(WHOLE_LOG) - len(WARNING) - 1],
    ids=["within a warning", "within the announcement", "before the announcement's line end"],
)
def test_a_line_that_is_finished_during_a_read_is_read_once_and_whole(tmp_path, monkeypatch, cut):
    path = tmp_path / "daemon.log"
    path.write_bytes(WHOLE_LOG[:cut])
    pieces = iter([WHOLE_LOG[cut:]])
    monkeypatch.setattr(Path, "open", lambda path, _: io.BufferedReader(GrowingFile(path, pieces)))
    log = DaemonLog(path, 0)
    warnings = log.read() + log.read()
    monkeypatch.undo()

    assert log.announcements == [FACTS]
    assert warnings == [LogWarning("gossipd", "the issuer is away")] * 2
    assert not log.failure
