"""How a job and its notices reach all members, and whether the job may run at this peer.

Start reading at `board` and `spreading` for the job, and at `notices` for the notices. Most other
modules post and follow the notices on one topic.

- An *author* is the member that has signed a job or a notice. The current job's is the leader. Its
  `Proof` has the time of signing, the chain and the signature.
- The posted job with the highest *rank* (version, digest of its text) is the current one. It is
  *void* if its author is no longer accepted, as after a revocation. Any other job then replaces it.
- A study's site is *expected* unless the job leaves it out (`study.without`).
- A notice is *binding* if its author must never forget it, as with a withdrawal.
"""
