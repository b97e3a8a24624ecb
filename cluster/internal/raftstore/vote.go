package raftstore

// This file reverses the two writes of a vote. docs/design/raft.md shows that a crash is then safe at each point.

// The keys of a vote in hashicorp/raft. Its persistVote sets the term, and then the candidate.
const (
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

// SetUint64 implements raft.StableStore. The term of a vote is only noted, and [Disk.Set] writes it.
func (d *Disk) SetUint64(key []byte, val uint64) error {
	if string(key) == keyVoteTerm {
		d.voteTerm = val
		return nil
	}
	return d.write("write term", func() error { return d.stable.SetUint64(key, val) })
}

// Set implements raft.StableStore. After the candidate of a vote, it writes the vote's term.
func (d *Disk) Set(key, val []byte) error {
	err := d.write("write vote", func() error { return d.stable.Set(key, val) })
	if err != nil || string(key) != keyVoteCandidate {
		return err
	}
	return d.write("write vote", func() error { return d.stable.SetUint64([]byte(keyVoteTerm), d.voteTerm) })
}
