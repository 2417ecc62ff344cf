"""Writes the report on a run, for `gossipctl report`.

`facts` asks the daemon for what it knows. `content` arranges that into a `document`, with the help
of one module for each subject, such as `methods` or `privacy`. `page` renders the document as HTML,
and `markdown` as Markdown.
"""
