// Package access decides who may do what at a node's ports. It finds out who is at the other end of
// a connection, applies the node's settings and lock rules, and logs and counts each refusal. The
// cryptography is in package keys, and docs/design/keys.md explains the design.
//
// Each port gets its connections through a [Control]. The first byte of a connection decides
// whether it is TLS or plaintext. Once that byte has been read, [CallerOf] can identify the other
// end.
//
// # Invariants
//
//   - A node with credentials and without Config.Insecure sends and accepts nothing in
//     plaintext on its peer port. It never falls back to plaintext.
//   - Only a node with a server's certificate may open a Raft connection.
//   - Only an administrator changes the servers. A caller proves this role by its user id
//     on a UNIX socket, by a server's certificate, or by a token. An operator has the
//     rights of on-call staff: see [Right].
//   - The visitors of a proxy on this host get no rights from its address or user id.
//   - Unless Config.Break is "any", a name that is only stated ends no hold whose user was proven. A holder
//     shows by the id of its request that the hold is its own: see [Control.MayActAsOwner].
//     Nor can such a name overwrite the output or the warnings of a proven user's run, dismiss the job's failures, or
//     report that its process, containers or writes have ended. It can name containers and writes of the job,
//     because that only keeps the lock longer.
//   - A token file gives rights only while the table lists it as valid. Afterwards, its bearer can only keep and
//     release the holds whose ids it knows: see [Control.CheckAccess]. Doubt never counts as a revocation.
package access
