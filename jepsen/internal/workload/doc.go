// Package workload implements the clients of a test run, and records what they do.
//
// Clients are goroutines of the harness. Each has its own "user": the string under which it owns
// locks. Most use the Go client library; some speak the line protocol themselves, and then send
// each request only once.
//
// If the outcome of an operation is unknown, the client abandons its user, and continues with a new
// user and a new process number (see package history). The janitor, a goroutine of package run, then
// breaks the holds of the abandoned user, as an operator would. The history includes these breaks.
package workload
