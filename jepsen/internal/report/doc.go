// Package report writes a web page about a run: its verdicts, and pictures of the operations,
// their latencies, the faults and the leaders.
package report
