// Package cluster runs one node of the lock cluster: a server, which has a replica of the lock
// table and a vote, or an agent, which has neither. Both serve clients alike.
//
// Its names may change with each release.
//
// # The parts of a node
//
// Node has the exported methods, and newNode connects its parts. Every node has these:
//
//	life        the goroutines, and the reason why the node stops
//	identity    the ids of the node and of its cluster
//	router      the links to the servers, the known leader, and the route to it
//	roster      the other nodes, as gossip knows them
//	resync      catching up after missed events
//
// It also has one of two roles. The interface role lists what they do in different ways.
//
//	agent       asks the leader for all that it has to read
//	server      Raft, the replica, its reads, the disk watch, and the connections of other nodes (peers)
//
// A server that leads has two more parts, which it makes anew for each term:
//
//	leaderTerm  the work that only a leader does
//	Proposer    the term's queue of commands, and its clock
//
// A part with a state of its own is a package below internal, and sees the node only through an interface or
// a Config. This package connects the parts. It keeps the work that needs most of them: the route to the leader,
// forming a cluster, membership, and the leader's tasks.
//
// # The path of a LOCK
//
// A client on this node asks for a lock. Its request goes to the leader and into the log, and
// the grant comes back. File names are relative to this folder. The lock table is in ../fsm.
//
//  1. internal/clientport: session.serve (session.go) reads the request with a transport.Reader.
//     session.execute (verbs.go) passes it to session.lock (lock.go), which calls session.lockUntil.
//     There, session.requestLock calls the node through the interface clientport.Node.
//     nodeForSessions (ports.go) implements that interface.
//  2. submit.go: Node.Acquire makes a Claim, which represents the request and the hold that may follow.
//     Node.submit hands the command to the pending requests.
//  3. internal/pending: Requests.Add numbers the command, and keeps it until it is answered. It sends
//     the command over the present route to the leader (the interface Route).
//  4. If this node leads, the route is an ownTerm (route.go). Otherwise it is the link to the
//     leader's node (internal/uplink). On that node, Peer.submit (internal/peers) receives the command.
//  5. internal/propose: Proposer.EnqueueEncoded adds the command to the leader's queue.
//     Proposer.Run batches the queued commands into one log entry, and gives that to Raft.
//  6. internal/replica: when a majority has the entry on disk, Raft calls Replica.Apply on every
//     server, which calls fsm.Machine.Apply (../fsm/machine.go). Machine.acquire
//     (../fsm/acquire.go) then refuses the request, queues it, or calls Machine.grant (../fsm/grant.go).
//  7. internal/propose: Proposer.commit passes the result to the command's callback. If this node
//     leads, that is the callback in ownTerm.Send. Otherwise it is the callback in Peer.submit,
//     which sends the result back to nodeForLinks.Handle. Both ways end in pending.Requests.Answer, and
//     Node.submit returns the result to session.lockUntil.
//  8. internal/clientport/lock.go: session.answerGranted writes the answer to the client.
//
// Machine.grantWaiters (../fsm/grant.go) grants a queued request in a later entry, for example one
// with a release. The replica's hook Applied calls server.entryApplied (raftnode.go) with the event
// of that grant. On the leader, peers.Set.Push sends the event to the client's node. There
// pending.Requests.Deliver finds the Claim, and calls session.notify (session.go). That
// wakes session.await (lock.go), which writes the grant to the client. If the client's node is a
// server, it also gets the same event from its own log. Only the copy that arrives first has an
// effect.
//
// When the leader changes, pending.Requests.SetRoute sends every unanswered command to the new one. The
// table remembers the answer to each command, so a command takes effect once, however often it arrives.
// The client notices only a delay.
//
// Each time a node joins, the table gives it a new number, its incarnation. If a node stays
// disconnected for too long, the leader "gives it up": the incarnation ends, and its waiters are
// withdrawn. Its holds stay. When the node returns, it joins again (pending.Requests.rejoin).
//
// # Links and peers
//
// Each node opens one connection to every server, and keeps it open. The two ends of this
// connection have different types. The node that opened it has an uplink.Link, and the server
// has a peers.Peer. Requests go from the link to the peer. Answers and events come back.
// Two servers have two connections, one in each direction. A link sees its node through
// uplink.Owner (links.go), and a peer sees its server through peers.Owner (peers.go).
//
// # When a holder dies
//
// A client can ask for autounlock: the hold then ends with a process that the client names. Package
// liveness watches such processes of this host. It learns from the table's events which processes to
// watch, and a pidprobe.Watcher reports when one has ended. For a host without a node, the leader asks
// pidstatd, a small daemon on that host (internal/polls). If a whole host is down, its holds stay until
// their lease or time limit ends (Machine.expire in ../fsm/machine.go), or until its boot is known to be
// over. Package internal/evidence has all these judgements of the leader, as a pure step from events to
// commands. The loops in evidence.go and internal/hostwatch only drive it.
//
// A command can outlive the process that took the lock for it, or leave descendants behind. To cover
// these processes, a client can open a second connection to the node, the anchor (anchor.go), which the
// command and its descendants inherit. The hold lasts until the last of them has closed the anchor or
// ended.
//
//  1. internal/liveness: when a process has ended, Watch.died and Watch.report make
//     a report, an schema.ProcessGone. It names the holds that end. Holds with an open anchor are
//     left out until the anchor closes, and holds with pending writes until the node has synced.
//  2. processes.go: the callback Report in Node.newLiveness submits the report like a client's
//     command. Until the answer comes, gossip spreads it too. Gossip may reach the leader when this node cannot, and
//     after an election it may be faster than the command. The leader's node then proposes the report
//     (the callback Heard in Node.openGossip, gossip.go).
//  3. ../fsm/release.go: Machine.processGone ends the holds, and the next waiters get the locks. There
//     is one exception: if a job dies while it restarts from a checkpoint, its hold is suspended again.
//
// # Where things are
//
//	node.go, config.go, close.go       a node's start and end
//	identity.go                        the ids of the node and of its cluster
//	role.go, server.go, agent*.go      what servers and agents do in different ways
//	ports.go, access.go                the node's side of its ports, and of their keys
//	submit.go, route.go                requests of clients, on their way to the leader
//	renewals.go                        one command for the renewals of a host
//	resync.go                          catching up with the table after missed events
//	links.go, peers.go, answers.go     the node's side of its connections, and its answers to other nodes
//	read.go, inquire.go, history.go    reads of the table and of the history
//	raftnode.go, disk.go               Raft, and a disk that is nearly full or hangs
//	leadership.go                      the leader's terms and periodic tasks
//	election.go                        starting an election as soon as the leader's process has ended
//	evidence.go, hosts.go              which nodes, hosts and boots are there; forget and power-off
//	poll.go, ties.go, commands.go      the leader's questions to pidstatds and to other nodes
//	processes.go, anchor.go, dead.go   reporting that a process has ended, and anchors
//	pidwatch.go                        clients that wait for processes of any host
//	bootstrap.go, gossip.go, roster.go forming a new cluster, and finding live nodes
//	departures.go                      agents that have stopped, or are silent
//	members.go, remove.go, transfer.go adding and removing servers, changing the leader
//	admin.go, lag.go                   code that remove.go and transfer.go share
//	rivals.go                          a second cluster in the place of this one
//	reverted.go                        servers that have gone back in time
//	format.go                          switching to a newer format after all nodes are upgraded
//	status.go, health.go, consult.go   a node's status
//	backups.go, backup                 copies of the table
//	order*.go                          orders to executors: freeze, checkpoint, restart
//	api                                JSON types of the HTTP API
//
// The main parts below internal are these:
//
//	life                               the node's goroutines, and why it stops
//	pending                            unanswered commands, and the claims of clients
//	propose                            the leader's log entries, and the replicated time
//	uplink, peers, peerwire            the two ends of a connection between nodes, and their protocol
//	replica, reads                     this server's copy of the table, and linearizable reads of it
//	question, view, feed               answers from a part of the table, the table as JSON, and events
//	pace                               running jobs go before new requests, and these before listings
//	raftstore, raftnet                 Raft's disk and connections
//	diskwatch                          free space, lost files, and the snapshots that shorten the log
//	datadir                            the node's identity, and other small files on its disk
//	clientport, adminhttp, console     the client port, the HTTP port, and its web pages
//	access                             keys, TLS on all ports, and who may do what
//	evidence, hostwatch                the leader's judgement of hosts, and its rounds over them
//	liveness, polls, pidwatch          which processes hold locks, and whether they live
//	orders                             this node's part in an order
//	gossip, health                     memberlist, and the checks of a status
//	autobackup, successor              regular backups, and which cluster replaces which
//
// # What must hold
//
//   - A client gets an answer only for what a majority has written to disk.
//   - A command is applied at most once. In the log, it is identified by the incarnation of its
//     node and its number within that incarnation.
//   - A node records a request's Claim before it sends the request, so that it can always find the
//     client when the grant arrives.
//   - Nothing is granted to a waiter whose node is disconnected from the leader, because the
//     client could not be told of the grant.
//   - If a client disconnects before it is told of its grant, its node withdraws the request. A
//     withdrawal contains the request's number, so it cannot end a later request of the same owner.
//   - A linearizable read asks the leader for a log index, and waits until that entry is applied. The
//     leader answers only after it has applied the first entry of its term, and a quorum has confirmed
//     that it still leads. Its answer is the index of the last committed command. So the read sees
//     every grant that any node has reported, even if a follower has applied it before the leader.
//   - The leader never changes the table directly. Every change is a command in the log.
//   - A death frees a lock only if the process is certainly dead, and no descendant has its
//     anchor open. Only a node on the process's host can check both. If the cluster sees no live node
//     there, it has to believe that host's pidstatd (internal/polls), or a client that reports the
//     death with DEAD_PID (Node.Dead).
//   - A Raft connection names the server that it is for. A server that lost its data counts as
//     a new one, even at the same address.
//   - The table remembers removed servers, so the cluster does not take them back. A server is told of
//     its removal only after it is out of Raft's configuration.
//   - A restored or recovered cluster has a new id. No server of the lost one can join it with its
//     old data.
//   - If an agent has seen a fence that the table lacked, the table settles before that agent is admitted.
//   - Any error in reading or writing Raft's log stops the node. A server that cannot trust its
//     log must not vote.
//   - Only administrators can give orders and change the cluster: see package access.
//
// # Orders
//
// An order asks several nodes to freeze, checkpoint or restart processes. The table keeps the state
// of each order (see package fsm). When that state requires a node to act, the leader sends the
// node its part of the order. The leader repeats the message every second until the node reports
// that the part is done. An order's state only moves forward, so late and repeated messages do no
// harm. A node carries out its part with its Executor, and reports to the table like a client.
// Nodes prepare orders in the sequence of the log, so if two orders conflict, the earlier one wins.
//
// Nothing is frozen before every node of the order is ready. A node with a part in an order keeps
// asking the leader for the order's state. If it gets no answer for Config.OrderGrace, it thaws its
// host. If the node itself hangs, its guard process thaws the host after twice that time (Task.Lease).
// A new leader gives nodes Config.OrderGrace to reconnect before it ends their orders. It does not wait
// for a server whose process has certainly ended.
//
// # Goroutines and mutexes
//
// Lifetime.Run starts a node's goroutines. Some of these start others. Each ends when the node's
// context does, and Close waits for all of them.
//
// Each part guards its own state. router.mu makes a change of the route atomic, including the
// resending of commands. So the order of locking is: router.mu; the mutex of pending.Requests; then that
// of a link, the proposer or the replica. Code that holds the mutex of life, identity or resync
// locks no other part.
//
// Do not call anything that blocks while a mutex is locked. A few rare steps still do so: for
// example, identity.adopt and identity.markRemoved write to disk while identity.mu is locked.
package cluster
