"""A hospital's proxy: `python connect_proxy.py USER:PASSWORD CERTIFICATE KEY`.

It allows CONNECT to port 443, at port 3128 and with TLS at 3129. At 3130 it opens the TLS within.
"""

import asyncio
import base64
import contextlib
import functools
import ssl
import sys


async def copy(reader, writer):
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


async def tunnel(reader, writer, opens=None):
    with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
        head = await reader.readuntil(b"\r\n\r\n")
        host, port = head.split()[1].decode().split(":")
        if base64.b64encode(sys.argv[1].encode()) not in head or port != "443":
            writer.write(b"HTTP/1.1 %d No\r\n\r\n" % (407 if port == "443" else 403))
            return
        far_reader, far_writer = await asyncio.open_connection(host, port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        if opens:
            await writer.start_tls(opens)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))


async def main():
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*sys.argv[2:])
    await asyncio.start_server(tunnel, "0.0.0.0", 3128)
    await asyncio.start_server(tunnel, "0.0.0.0", 3129, ssl=context)
    await asyncio.start_server(functools.partial(tunnel, opens=context), "0.0.0.0", 3130)
    print("ready", flush=True)
    await asyncio.Future()


asyncio.run(main())
