"""The least that Python needs for a round's bytes: all transfers over one blocking TLS connection,
with both ends in this process."""

from __future__ import annotations

import ipaddress
import os
import socket
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from benchmarks.rounds.network import PEERS

HOST = "127.0.0.1"


@contextmanager
def open_bare_tls(parameters: int, peers: int = PEERS) -> Iterator[Callable[[int], float]]:
    """A function that carries the float32 values of so many rounds, and returns the CPU seconds."""
    data, transfers = os.urandom(4 * parameters), peers * (peers - 1)
    into = memoryview(bytearray(data))  # a copy, so that no page is new when bytes arrive

    def send(count: int) -> None:
        for _ in range(count):
            sender.sendall(data)

    def run(rounds: int) -> float:
        began = time.process_time()
        sent = thread.submit(send, rounds * transfers)
        for _ in range(rounds * transfers):
            left = into
            while left:
                left = left[receiver.recv_into(left) :]
        sent.result()
        return time.process_time() - began

    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-"))
        certificate, key = write_certificate(Path(folder))
        serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        serving.load_cert_chain(certificate, key)
        dialling = ssl.create_default_context(cafile=certificate)
        thread = stack.enter_context(ThreadPoolExecutor(1))
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        plain = socket.create_connection(listener.getsockname())
        accepted = thread.submit(serving.wrap_socket, listener.accept()[0], server_side=True)
        receiver = stack.enter_context(dialling.wrap_socket(plain, server_hostname=HOST))
        sender = stack.enter_context(accepted.result())
        yield run


def write_certificate(folder: Path) -> tuple[Path, Path]:
    """Write a self-signed certificate for HOST, and its key. Returns both files."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "benchmark")])
    hosts = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(HOST))])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(hosts, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    files, pem = (folder / "cert.pem", folder / "key.pem"), serialization.Encoding.PEM
    files[0].write_bytes(certificate.public_bytes(pem))
    files[1].write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return files
