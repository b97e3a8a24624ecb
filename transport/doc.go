// Package transport turns bytes and connections into the messages that nodes and clients exchange.
// It implements the clients' line protocol, and the connections and frames between nodes. It
// contains no locking logic. The only other package of this module that it imports is
// internal/rules/jsonname.
//
// Its names may change with each release.
//
// This package is for those who write a client or a proxy. To take locks in a Go program, use
// [github.com/lockerd/lockerd/client].
//
// # The line protocol
//
// Clients use exactly the protocol of IPC::Locker. The line "proto 2" turns on our extensions.
//
// A request has any number of setting lines ("user alice", "locks a b") and one verb line
// ("LOCK"). A setting applies to all later requests of the connection. A [Request] is the verb
// with a copy of all settings, so it contains everything that is needed to execute it. [Reader]
// yields requests on the server's side, [Request.Append] writes them on the client's.
//
// A reply has one or more lines. The answer to most verbs is a [Status] block. [ReplyReader]
// yields the replies on the client's side.
//
// # Proto 2
//
// A client that sends "proto 2" gets the answer "proto 2 NODE". It may then also use these
// settings:
//
//	request HEX32 [TURN]   an id that distinguishes the requests of one user; all zeros = the user has only one
//	choice any|all         take the first free lock of the list, or all locks at once
//	mode exclusive|shared|slots N
//	lease SECONDS          the hold ends unless renewed within this time; 0 = none
//	wait SECONDS           longest wait of a LOCK; 0 = no limit
//	start TICKS, boot ID   with pid and hostname: exactly which process is meant, even if the pid is reused
//	streams                with the next VERSION, the connection begins to carry streams: see below
//	fence N                the hold that UNLOCK, BREAK_LOCK, RENEW or ANCHOR applies to; 0 = no fence
//
// and the verbs
//
//	RENEW    renews the lease of the hold that "fence" names; a later "lost" line comes on this connection
//	CANCEL   ends the waiting LOCK, or releases the hold that the last LOCK got
//	HOLDS    "hold JSON" and "waiter JSON" lines, and a blank line
//	PING     "pong"; to "PING SECONDS", "pong SECONDS" if the holder may rest that long
//	ANCHOR   "anchored FENCE": see below
//	FEATURES "features WORD ...": the server's optional features; IPC::Locker does not answer
//	WHY      "why JSON": the holders, the queue and the last runs of the first lock
//	RESERVE, UNRESERVE   confirm or end the reservation that "ticket" names
//
// The settings of [Extras] apply to the next verb only. docs/develop/protocol.md lists them.
//
// TURN numbers the client's attempts at the same request: 1, 2 and so on. A LOCK is answered with
// "superseded" if it arrives after a LOCK with the same request id and a higher turn, even if that
// LOCK's hold has ended meanwhile. It is also superseded if it arrives after an UNLOCK with the
// same request id and no fence. So a client that numbers its turns must use a new request id for
// its next lock. With the old id, the new LOCK could be answered with "superseded".
//
// The cluster remembers the turn of a request only if the request was sent more than once, or if an
// UNLOCK without a fence named it. The cluster keeps each turn for an hour, and keeps at most the
// latest 16,384.
//
// CANCEL is the only verb that the server executes while a LOCK waits. Its answer is a status block
// with the error "cancelled". This block is also the answer to the LOCK that CANCEL ends. However,
// the LOCK may finish just before the CANCEL arrives. The client then gets two blocks: first the
// LOCK's, then the CANCEL's. So it must keep reading until it sees the error "cancelled".
//
// ANCHOR is sent on a connection of its own. The connection becomes an anchor: it keeps alive the
// hold that the fence setting names. The settings pid, hostname, start and boot name the process of
// the hold, as in its LOCK. A hold with autounlock then lasts as long as its process runs, or any
// process has an anchor of the hold open. Descendants of the process inherit the connection, so the
// lock lasts until the last of them has ended. After the answer, neither side sends anything. The
// server closes the connection when the hold has ended, or when the server stops. If the process
// runs on another host, the node cannot watch it, and answers with the error "elsewhere".
//
// With "streams", one connection carries the requests of many clients. The server answers the next
// VERSION with the line "streams" only. From then on, both sides send frames with the number of
// a stream: see package internal/conn/streams. Each stream acts like a new connection, except that
// it cannot be used for ANCHOR. A server that does not know "streams" answers VERSION as usual,
// and the connection stays an ordinary one.
//
// In proto 2, a status block for a hold names all locks of the hold, and then has "fence N". An error
// line has a text after its error word. A LOCK that must wait gets the line "print_waiting", and then
// "place N" if its place in the queue is known. These lines may come between blocks:
//
//	lost FENCE CAUSE [BY]  the hold is over; CAUSE is limit, lease, broken, process, undelivered, owner,
//	                       suspended or unknown; BY is the user who broke or suspended the hold
//	moved HOST:PORT ...    the node is stopping; a waiter keeps its place if it soon retries at one of these
//
// If an UNLOCK names the fence of a hold that has already ended, a "lost" line also precedes its answer.
//
// The error words are no_leader, too_long, too_many, bad_request, no_user, refused, timeout,
// cancelled, lost, superseded, stopping, elsewhere, skipped, deadlock, replaced and stale. After no_leader and
// stopping, another server may be able to carry out the request.
//
// # Bounds and faults
//
// [Reader] follows all the rules below. [ReplyReader] follows those that apply to replies.
//
//   - Input is bounded: [MaxLine], [MaxPending], [MaxReplyLine], [MaxNames], [MaxName]. Input
//     beyond one of the first three limits ends the connection. If a request exceeds
//     another limit, only this request fails.
//   - Unknown lines are skipped, as in IPC::Locker. This makes extensions possible. Requests
//     of HTTP and other protocols end the connection instead: see [Foreign].
//   - If a client does not name the host of a process, the process counts as running on the
//     host that the connection comes from. (IPC::Locker sends an empty hostname if the name
//     does not resolve.)
//   - Setting lines have no reply. So if a value is invalid, the next verb that depends on the
//     setting fails with a [Fault]. In particular, an invalid hold limit never becomes "no
//     limit".
//   - If the underlying io.Reader fails, for example at a deadline, no input is lost. The
//     next call continues where the last one stopped.
package transport
