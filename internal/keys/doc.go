// Package keys turns a cluster key into everything that nodes and clients need to trust each
// other: certificates, TLS connections, the gossip key and tokens. It also loads the
// certificates of a site that has its own authority. docs/security.md explains the design.
//
// # What is derived from what
//
// Each arrow is HKDF with SHA-256 and a label of its own:
//
//	server secret ──► server authority, which also signs tokens
//	      ▼
//	agent secret  ──► agent authority
//	      │       ──► gossip key
//	      ▼
//	client secret ──► client authority
//
// An authority is an ECDSA key on P-256. A [Key] has the secret of one role, and the public
// keys of the authorities above it.
//
// # What must hold
//
//   - A key can issue certificates for its own role and the roles below it, and for no other.
//   - The role of a certificate is the role of the authority that signed it. Nothing else in a
//     certificate of a key is checked, so the clocks of the hosts do not matter.
//   - Every connection is TLS 1.3, with a full handshake.
//   - No secret leaves the process, and no error quotes one.
package keys
