// Package schema has the records of the lock table, with their limits and their bytes. The rules that change a table are in
// package fsm, whose comment explains the terms. A program that only sends commands, or shows holds, needs only this
// package. Its names may change with each release.
//
// A [Command] asks the table for a change. An [Entry] of the Raft log has a time and several commands, each in a
// [Proposal]. The table answers each with a [Result], and describes each change by an [Event]. A [Hold] is a granted
// request, and a [Wait] is a queued one. A record never changes once the table has shown it, so only the table calls the
// methods whose names begin with Set.
//
// # Bytes
//
// An encoded command is a kind, which is one byte, and then its fields. Released bytes never change.
//
//	kinds.go          the number of each kind, and a row that names its format, its list of fields and its check
//	fields.go         the lists of fields; each both writes and reads. A few stand beside their commands
//	codec.go          entries, proposals, and the frequent commands, which are coded by hand
//	tags.go           optional fields, by which a record grows without a new kind
//	codec_outcome.go  results and events
//	records_codec.go  holds, waiters and runs in a snapshot; order_codec.go has the orders
//	format.go         the formats, which say what all nodes of a cluster can read
//	validate.go       the limits, and the checks that need no table
//
// ../testdata/golden.txt pins the bytes of every kind. The other files define the records by subject.
package schema
