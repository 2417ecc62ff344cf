"""The numbers of an exchange: how a message is encoded, and how messages are mixed."""
