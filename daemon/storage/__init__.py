"""The state that survives a restart of the daemon, with its backups, repair and audit log.

Start reading at `store`. A *former* member has been absent for so long that the member table no
longer lists it, but this peer still remembers and dials it. To *rescue* a damaged database is to
replace it by a new file with all rows that can still be read.
"""
