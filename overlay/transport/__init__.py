"""The layers of a connection between two peers: TCP, proxies, TLS and websockets.

Start at `websocket`, and then read `tls`. Data links take a faster way: `data_socket`, on top of
`nonblocking`.
"""
