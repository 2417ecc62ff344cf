"""The JSON-RPC methods of the daemon's control API, which gossipctl and other clients call. Each
module has the methods for one subject, and `methods` collects them all.
"""
