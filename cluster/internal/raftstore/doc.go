// Package raftstore keeps Raft's log, votes and snapshots on disk, with a checksum for every
// value. If the disk fails or hangs, the node stops instead of retrying: after a failed write,
// a read may return something other than what is on the disk (see Disk).
package raftstore
