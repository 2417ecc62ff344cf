"""The state that survives a restart of the daemon, with its backups, repair and audit log.

Start reading at `store`. To *rescue* a damaged database is to replace it by a new file with all
rows that can still be read.
"""
