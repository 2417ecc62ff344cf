"""The server of the daemon's control API, which is JSON-RPC over HTTP and websocket.

Start reading at `app`, which routes each request, and at `jsonrpc`. This package does not know the
API's methods, which are in `daemon.api`.

The API has a Unix socket (the *control socket*), and optionally a TCP port. The port has two
*shared tokens* (admin and read-only), and can have named tokens. Hypercorn is the HTTP server, and
`scope`, `receive` and `send` are the arguments of an ASGI application.
"""
