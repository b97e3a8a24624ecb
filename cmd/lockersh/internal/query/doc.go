// Package query has the read-only helpers that several stages share: who holds a lock, how many of its locks a request
// needs, and the timeouts of such questions.
package query
