"""What a job and a peer may say of malicious peers: rules against them, attacks for tests."""
