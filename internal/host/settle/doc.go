// Package settle waits until the file servers have the last calls of a killed job. Start at [Host.Await].
//
// A kill does not cancel a call of NFS. The call stays in the kernel's RPC client or in TCP, and arrives when the server
// can be reached again. A sync waits for cached writes, but not for a rename, an unlink or a write with O_DIRECT, and
// Linux has no call that does. So this package watches the server: a call arrives at once over a healthy connection,
// and soon after an outage.
//
//   - The addresses of the servers come from the kernel. No client can choose where a node connects to.
//   - The watch needs no rights and no mount, only the network namespace in which the mount was made. Elsewhere,
//     only a slow answer shows an outage.
//   - Only evidence of an outage prolongs a wait without limit. A server that this process cannot watch does not.
package settle
