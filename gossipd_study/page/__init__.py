"""The web server of the page, which listens on loopback.

Start reading at `app`. `sessions` decides who may use the page, and `methods` what it may call.
The browser's code is in `files`.
"""
