import socket
import subprocess
import sys

import pytest
import torch

from learner import worker
from learner.protocol import messages
from learner.protocol.channel import Channel, ChannelClosed

LIMIT_S = 60


@pytest.fixture
def process():
    """A worker process and the daemon's end of its channel."""
    ours, theirs = socket.socketpair()
    ours.settimeout(LIMIT_S)
    command = [sys.executable, "-m", "learner.worker", "--fd", str(theirs.fileno())]
    with ours, subprocess.Popen(command, pass_fds=[theirs.fileno()], stderr=-1) as worker:
        theirs.close()
        yield worker, ours
        worker.kill()
        worker.stderr.close()


def ask(sock, message, payload=b""):
    channel = Channel(sock)
    channel.send(message, payload)
    return channel.receive()


@pytest.mark.cold
@pytest.mark.posix("the test passes a socket by its descriptor")
def test_a_worker_process_trains_and_mixes_and_exits_when_its_channel_closes(
    process, configure, small_job
):
    worker, sock = process
    reply, _ = ask(sock, messages.Snapshot())
    assert (type(reply), reply.kind) == (messages.Failed, "job")
    configured, _ = ask(sock, configure(small_job))
    assert configured.dimension == 650
    done, payload = ask(sock, messages.RunLocal(1))
    assert (done.round, len(payload)) == (1, 4 * 650)
    mixed, _ = ask(sock, messages.Mix.of_whole(1, 0.5, (0.5,)), payload)
    assert (mixed.round, mixed.distance) == (1, 0.0)
    _, after = ask(sock, messages.Snapshot())
    assert torch.equal(
        torch.frombuffer(after, dtype=torch.float32), torch.frombuffer(payload, dtype=torch.float32)
    )
    assert ask(sock, messages.SaveCheckpoint())[0].round == 1
    sock.close()
    assert worker.wait(LIMIT_S) == 0


@pytest.mark.cold
@pytest.mark.posix("the test passes a socket by its descriptor")
def test_a_worker_exits_when_its_parent_dies_although_its_channel_is_open():
    """A parent process starts a worker, prints its id and is killed; the test keeps the channel
    open."""
    ours, theirs = socket.socketpair()
    code = (
        "import subprocess, sys\n"
        "w = subprocess.Popen([sys.executable, '-c', 'from learner import worker;'\n"
        "    'worker.processes.PARENT_CHECK_S = 0.05; worker.main()', '--fd', sys.argv[1]],\n"
        "    pass_fds=[int(sys.argv[1])], stderr=subprocess.DEVNULL)\n"
        "print(w.pid, flush=True)\n"
        "sys.stdin.read()\n"
    )
    with ours, subprocess.Popen(
        [sys.executable, "-c", code, str(theirs.fileno())],
        pass_fds=[theirs.fileno()], stdin=-1, stdout=-1, text=True,
    ) as parent:  # fmt: skip
        theirs.close()
        pid = int(parent.stdout.readline())
        ours.settimeout(LIMIT_S)
        ask(ours, messages.Snapshot())  # now it runs, and watches its parent
        parent.kill()
        parent.wait()
        ended = ours.recv(1) == b""
    assert ended, f"worker {pid} still holds its channel"


def test_serve_answers_each_command_once_until_the_channel_ends(ready, small_job):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        channel = Channel(ours)
        for message in (messages.Evaluate(), messages.Snapshot()):
            channel.send(message)
        ours.shutdown(socket.SHUT_WR)
        worker.serve(Channel(theirs), ready(small_job))
        theirs.close()
        kinds = [type(channel.receive()[0]) for _ in range(2)]
        assert kinds == [messages.Evaluated, messages.SnapshotTaken]
        with pytest.raises(ChannelClosed):
            channel.receive()
