// Package tie tells the cluster of the end of a program on a host without a node.
//
// A tie is a TCP connection from the program to a server. After the handshake, the server never writes
// to it. So the program has no unread input, and its kernel closes the tie in order when it ends, whatever it
// was doing. The program keeps a tie to each server, and its children inherit them: see [Manager].
//
// The ids of the program's requests begin with the [Key] of its ties. So the table needs no further
// field, and a tie also covers a grant that the program has never read. Servers only remember what
// they have seen of each key. The leader collects these observations, and [Judge] decides.
//
// Invariants:
//   - A program that lives ends a tie only by a reset.
//   - A tie is whole only if every child that keeps the program's locks has a copy of it. So the orderly close
//     of one whole tie is evidence by itself, and the loss of other ties does no harm.
//   - A server accepts a tie only on a connection that is known to be direct: see [IsDirect].
package tie
