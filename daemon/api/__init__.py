"""The JSON-RPC methods of the daemon's control API, which gossipctl and other clients call.

Each module has the methods for one subject. `methods` collects them all, and `service` serves them.
A method's docstring is its entry in the API's reference.

The first job's `id` is ''. `node.signer` is None in a network without certificates.
"""
