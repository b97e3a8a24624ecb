// Package check judges the history of a run. Most checks look for one kind of violation, in little
// more than linear time. The linearizability checker porcupine gives a second opinion: it compares
// what clients were told with a model of a lock. The checks use the servers' events only for facts
// that no client can know.
//
// # Certain holds
//
// A client certainly holds a lock from the return of its acquire until the harness itself does
// something that may end the hold. That is the earliest of these:
//
//   - the call of its release,
//   - the call of a break of that lock,
//   - the death of its process,
//   - the end of its limit or lease, counted from the call of the acquire.
//
// Two certain holds that overlap although they exclude each other are a violation, whatever the
// servers say.
//
// # Proof that a check can fail
//
// Each check must reject a made-up history in a test. Each check that judges the servers must also
// catch a mutant: a server with a deliberate fault (see package overlay).
// TestEachCheckFindsItsFault makes sure that no check lacks its history or its mutant.
package check
