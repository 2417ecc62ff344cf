"""The server of the daemon's control API, which is JSON-RPC over HTTP and websocket. This package
has the listeners, access control, dispatching and errors. It does not know the API's methods, which
are in `daemon.api`.
"""
