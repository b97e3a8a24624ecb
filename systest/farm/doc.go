// Package farm runs a cluster of real lockerd processes on this host, for the system tests and for
// measurements. It can kill, signal and disconnect the nodes.
//
// Its names may change with each release.
//
// A farm does not disturb other programs. Its data is in a temporary directory of its own. Its
// nodes have loopback addresses and ports that no other program uses. The ports are outside
// the range that the kernel gives to outgoing connections, so they are still free when a node
// starts again.
//
// With [Options].Hosts, each node has a network namespace, and a bridge joins them. A node can then
// be cut off: all its packets are dropped, and the other nodes are not told. With [Options].Named,
// nodes share a network, but each has a host name of its own. In both cases, all nodes see all
// processes. With [Options].Machines, a node sees only the processes of its own host.
// [Options].Init sets such hosts up as the README does.
//
// [Farm.Close] ends and removes everything. If the program that runs the farm is killed, the
// kernel ends the nodes, and with them their namespaces.
package farm
