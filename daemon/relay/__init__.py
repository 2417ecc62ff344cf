"""Implements `gossipd relay`: a member without jobs or a control API. Start reading at `main`."""
