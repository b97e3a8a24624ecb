package api

import "time"

// Status describes a node, and the cluster as that node sees it.
type Status struct {
	Name    string    `json:"name"`
	ID      string    `json:"id"`
	Cluster string    `json:"cluster,omitempty"`
	Host    string    `json:"host"`
	Role    string    `json:"role"` // leader, follower, candidate, shutdown or agent
	Version string    `json:"version"`
	Started time.Time `json:"started"`

	Ready  bool   `json:"ready"`
	Reason string `json:"reason,omitempty"` // why it is not ready

	Problems []Problem `json:"problems,omitempty"` // the worst first; none if all is well

	Capacities []Capacity `json:"capacities,omitempty"` // an agent lists only the tables that it has itself

	LongestWaitMS int64   `json:"longest_wait_ms,omitempty"` // the longest wait, apart from healthy standbys; in a pool, since the waiter last moved up; 0 on an agent
	CommitMS      float64 `json:"commit_ms,omitempty"`       // recent average time to commit a log entry; only on the leader
	DiskWriteMS   float64 `json:"disk_write_ms,omitempty"`   // recent average time to write to the log on disk

	LastBackup time.Time `json:"last_backup,omitzero"` // time of this node's latest automatic backup

	DiskFree int64 `json:"disk_free_bytes"` // on the disk with the data directory; -1 if it is not known, as on an agent
	DiskLow  bool  `json:"disk_low"`        // the disk is nearly full: as leader, the node refuses new locks

	Executors   bool   `json:"executors,omitempty"`    // the node can carry out orders
	AdminSocket string `json:"admin_socket,omitempty"` // path of the admin socket on the node's host
	Filtered    bool   `json:"filtered,omitempty"`     // lock rules may hide locks from the caller, unless it has a token that shows them

	MoveRules []MoveRule `json:"move_rules,omitempty"` // of the node that is asked, the longest prefix first; without those that are hidden from the caller

	Leader     string `json:"leader"` // the leader's name; empty if there is no leader or its name is not known yet
	LeaderID   string `json:"leader_id"`
	LeaderAddr string `json:"leader_addr"` // address of the leader's peer port

	Term    uint64         `json:"term"`
	Commit  uint64         `json:"commit_index"`
	Applied uint64         `json:"applied_index"`
	Servers []ServerStatus `json:"servers"`

	Format   uint64   `json:"format,omitempty"`   // the format version that the cluster uses for its log and messages; 0 on an agent
	Outdated []string `json:"outdated,omitempty"` // older or disconnected nodes that delay the switch to a newer format

	Counts *TableCounts `json:"counts"`                 // null on an agent
	Digest string       `json:"digest,omitempty"`       // digest of the lock table, if the request asked for it
	Index  uint64       `json:"digest_index,omitempty"` // index of the last log entry that Digest covers
}

// Severities of a [Problem].
const (
	Critical = "critical" // the node cannot serve: it is not ready
	Warning  = "warning"  // the node serves, but an operator should act
	Notice   = "notice"   // the node serves, and this may be intended
)

// Problem is the result of a health check that has found something.
type Problem struct {
	Check    string `json:"check"` // name of the check, one word
	Severity string `json:"severity"`
	Text     string `json:"text"` // what is wrong
	Do       string `json:"do"`   // what to do about it

	Share *Share `json:"share,omitempty"` // only for viewers who may list all locks

	Holds *ProblemHolds `json:"holds,omitempty"` // only if no lock rule hides locks

	Phrases *ProblemPhrases `json:"phrases,omitempty"` // only if Text or Do names a remedy
}

// ProblemHolds names the holds that a [Problem] is about.
type ProblemHolds struct {
	First []ProblemHold `json:"first"` // a few of them, if there are many
}

// ProblemHold is one of [ProblemHolds].
type ProblemHold struct {
	Fence uint64   `json:"fence"`
	Locks []string `json:"locks"`
}

// ServerStatus is a server as another node sees it.
type ServerStatus struct {
	Name      string `json:"name,omitempty"` // empty until gossip reports it
	ID        string `json:"id"`
	Addr      string `json:"addr"` // address of the server's peer port
	Voter     bool   `json:"voter"`
	Leader    bool   `json:"leader"`
	Reachable bool   `json:"reachable"`

	Lag *Lag `json:"lag,omitempty"` // missing without a leader
}

// Lag says how far a server is behind the leader's log. The leader measures it.
type Lag struct {
	MS       int64  `json:"ms"`                 // how long the server has lacked an entry, counted from the last election at most
	Entries  uint64 `json:"entries,omitempty"`  // how many entries it lacks, if that is known
	Snapshot bool   `json:"snapshot,omitempty"` // the leader is sending it a snapshot
	Behind   bool   `json:"behind,omitempty"`   // the leader reaches the server, but does not count it
}

// TableCounts are the sizes of the lock table.
type TableCounts struct {
	Locks  int    `json:"locks"` // locks with a holder or a waiter
	Holds  int    `json:"holds"`
	Waits  int    `json:"waits"`
	Nodes  int    `json:"nodes"`           // nodes that are registered in the table
	Fence  uint64 `json:"fence"`           // the last fence given out
	Ticket uint64 `json:"ticket"`          // the last queue number given to a waiter
	Floor  uint64 `json:"floor,omitempty"` // after a restore or a recovery, new fences and queue numbers start above this

	Silent    int `json:"silent_holds,omitempty"`    // holds whose host is silent
	Unwatched int `json:"unwatched_holds,omitempty"` // holds that would outlive a killed job

	Orders      int               `json:"orders"`       // open orders
	OrdersEnded map[string]uint64 `json:"orders_ended"` // orders ended since the cluster began, by reason
}

// Member is a node in gossip.
type Member struct {
	Name    string `json:"name"`
	ID      string `json:"id"`
	Kind    string `json:"kind"` // server or agent
	Host    string `json:"host,omitempty"`
	Peer    string `json:"peer,omitempty"`   // address of the peer port
	Client  string `json:"client,omitempty"` // address of the client port
	Version string `json:"version,omitempty"`
	Voter   bool   `json:"voter"`
	Leader  bool   `json:"leader"`
	Note    string `json:"note,omitempty"` // what is wrong with it, and what to do

	Unreachable bool `json:"unreachable,omitempty"` // the node that made this list has no connection to this member

	Keys     []string `json:"keys,omitempty"`     // ids of the keys in its key file, in the order of the file
	Insecure bool     `json:"insecure,omitempty"` // it has keys, but also works with nodes that have none
}

// MoveRule is the move-after of a lock rule.
type MoveRule struct {
	Prefix    string `json:"prefix"`
	MoveAfter int64  `json:"move_after_ms"` // these locks leave a host that has been silent for this time; 0 exempts them
}
