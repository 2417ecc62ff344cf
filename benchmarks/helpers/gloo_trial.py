"""One of the processes with which `benchmarks.rounds` compares the daemons.

python -m benchmarks.helpers.gloo_trial RANK PROCESSES PORT VALUES CREDENTIALS

For each line on its standard input, it does one thing together with the others, and prints the
seconds. `gloo`: average VALUES numbers with PyTorch's all-reduce. `tls BYTES`: receive so many from
each other process over a blocking TLS socket, with the certificate in the folder CREDENTIALS.
"""

from __future__ import annotations

import socket
import sys
import threading
import time
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist

from benchmarks.helpers.link_peer import serve_plainly, transfer_plainly
from daemon.identity.credentials import Credentials


def main() -> None:
    """Answer until the input ends."""
    rank, processes, port, count = map(int, sys.argv[1:5])
    torch.set_num_threads(1)
    address = f"tcp://127.0.0.1:{port}"
    dist.init_process_group("gloo", init_method=address, rank=rank, world_size=processes)
    values, tls = torch.ones(count), Credentials(Path(sys.argv[5])).contexts()
    data, into = values.numpy().data.cast("B"), memoryview(bytearray(values.nbytes))
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=serve_plainly, args=(listener, tls.server, data), daemon=True).start()
    addresses: list[Any] = [None] * processes
    dist.all_gather_object(addresses, listener.getsockname())
    others = addresses[rank + 1 :] + addresses[:rank]
    for line in sys.stdin:
        dist.barrier()
        if line.startswith("gloo"):
            began = time.perf_counter()
            dist.all_reduce(values)
            values /= processes
            seconds = time.perf_counter() - began
        else:
            size = int(line.split()[1])
            seconds = sum(transfer_plainly(one, tls.client, data, into, size) for one in others)
        print(seconds, flush=True)


if __name__ == "__main__":
    main()
