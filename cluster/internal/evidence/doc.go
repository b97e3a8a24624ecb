// Package evidence is the leader's part of one rule: a lock moves only on evidence that its holder has
// stopped. A [Leader] is a pure step from events to commands. It has no clock, goroutine or connection.
// The leader's loops tell it what they observe, and propose what it answers.
//
//	event                      file          conclusion
//	TermBegan                  vouch.go      silent holders get time to find the new leader
//	Watchers                   vouch.go      a hold does not fail over while a node watches its process
//	Links                      links.go      waiters of a disconnected node are passed over, and later withdrawn
//	Roster, HoldersHeard,      boot.go,      each boot is connected, polled, unwatched or silent
//	  ServersHeard, Listened   listen.go
//	TiesSeen                   ties.go       a program on a host without a node has ended
//	DeathReported              ties.go       the end of one process ends no hold that a child may keep
//	RoundEnds                  reboot.go,    a later boot of the same computer ends the earlier one,
//	                           records.go    and the table learns all states
//	                           sleep.go      rounds leave out silent boots that block nobody
//	Named, LongSilent, Forget  forget.go,    an operator says that a boot is over, or all that have
//	                           gone.go       long been silent; their drains end too
//	PowerCheck, LastLook, ...  poweroff.go   the power switch makes sure that a boot is over
//
// A [LeaderContact] is the small part that every node has: it says when the node was out of contact itself.
//
// The rule has two more pure parts. The table decides when a silent holder loses its lock ("Failover" in
// package fsm), and package holder decides when that holder pauses. search_test.go tries all three together.
//
// # Words
//
// A boot is one run of a host's kernel, or the life of a container that no node watches. Failover is always
// the move of a lock, and never an election. The time to return is the few seconds that a silent holder has
// after a request has come for its lock.
//
// # Invariants
//
//   - An observer answers alive, ended or unknown. Unknown frees nothing, and vouches for nothing.
//   - Silence alone ends no hold. That takes an operator, a program that has switched the host off, or a
//     later boot of the same computer.
//   - None of these ends a hold whose node is connected.
//   - A host that any server hears, also on a tie, is neither forgotten nor switched off.
//   - The reported end of a process ends no hold whose ties show that a child may live.
//   - A silence counts only from the start of the leader's term. Only the time that an operator gives in
//     LongSilent includes earlier terms.
//   - The name of a host to switch off comes from its node, never from a client.
//   - The table lists a boot only while its node is connected, it has claims, or a clone of it is connected.
//     Then a bounded list remembers the node's departure, and whether the boot is over.
package evidence
