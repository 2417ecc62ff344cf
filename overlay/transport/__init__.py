"""The layers of a connection between two peers: TCP, proxies, TLS and websockets."""
