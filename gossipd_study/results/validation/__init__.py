"""An exported model's validation on all records of a table or folder, on this machine alone."""
