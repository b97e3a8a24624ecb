// Package testhost makes hosts for tests, on Linux and as root.
//
// A host has its own processes, /proc, /run, host name and boot id. So, as on a real farm, a node
// can neither see nor watch the processes of another host. The other files are this machine's.
package testhost
