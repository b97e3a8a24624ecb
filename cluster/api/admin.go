package api

// BreakRequest is the body of POST /v1/break.
type BreakRequest struct {
	Locks []string `json:"locks"`
	By    string   `json:"by"`              // the user who breaks the locks; logs and the owners see this name
	Fence uint64   `json:"fence,omitempty"` // if set, break only the hold with this fence
}

// BreakAnswer lists the locks and owners of the holds that were broken. Both lists are empty
// if nothing was held.
type BreakAnswer struct {
	Locks  []string `json:"locks"`
	Owners []string `json:"owners"`
}

// TransferRequest is the body of POST /v1/transfer.
type TransferRequest struct {
	To string `json:"to"` // name, id or peer address; "" picks the best server
}

// TransferAnswer names the new leader. It is sent once that server leads.
type TransferAnswer struct {
	Leader string `json:"leader"`
}

// RemoveRequest is the body of POST /v1/remove.
type RemoveRequest struct {
	Node  string `json:"node"`            // name, id or peer address
	Force bool   `json:"force,omitempty"` // remove it even if too few of the remaining voters are connected
}

// RemovedServer is a server that is out of the cluster.
type RemovedServer struct {
	ID   string `json:"id"`
	Name string `json:"name"` // empty if no reachable node knows it
	Addr string `json:"addr"` // address of its peer port
}

// RevokeRequest is the body of POST /v1/tokens/revoke, and its answer.
type RevokeRequest struct {
	ID string `json:"id"` // of the token: 16 hexadecimal digits
}
