// Package keys turns a cluster key into everything that nodes and clients need to trust each
// other: certificates, TLS connections, the gossip key and tokens. It also loads the
// certificates of a site that has its own certificate authority (CA, or "authority" for short).
// docs/design/keys.md explains the design.
//
// # What is derived from what
//
// There are three roles, from highest to lowest: server, agent and client. Each role has a secret.
// Each arrow is one derivation, by HKDF with SHA-256 and a label of its own:
//
//	server secret ──► server authority, which also signs tokens and token files
//	      ▼
//	agent secret  ──► agent authority
//	      │       ──► gossip key
//	      ▼
//	client secret ──► client authority
//
// A derived authority is an ECDSA key on P-256 that signs the certificates of one role. A [Key]
// contains the secret of one role, and the public keys of the authorities of all higher roles.
//
// # Invariants
//
//   - A key can issue certificates for its own role and the roles below it, and for no other.
//   - A certificate issued from a key names a role, and is valid if that role's authority has
//     signed it. Nothing else in it is checked, not even its dates, so the hosts' clocks do not
//     matter.
//   - A token file proves no role of a node. The handshake checks only its signature, so the user of a
//     connection must check [Peer.Token].
//   - Every connection is TLS 1.3, with a full handshake.
//   - No handshake sends the secret of a key, and no error quotes one.
package keys
