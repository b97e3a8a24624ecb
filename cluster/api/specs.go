package api

import "encoding/json"

// FreezeSpec is the Spec of an order with the action freeze. The specs of checkpoint and restart are in
// package freezer/checkpoint/executor.
type FreezeSpec struct {
	Targets []FreezeTarget `json:"targets"`
	Partial bool           `json:"partial,omitempty"` // continue even if some processes cannot be frozen
}

// FreezeTarget names processes on each node of an order.
type FreezeTarget struct {
	Kind string `json:"kind"`           // processes, tree, session, cgroup or machine
	PIDs []int  `json:"pids,omitempty"` // exactly one for a tree or a session
	Path string `json:"path,omitempty"` // the directory of a cgroup
}

// FSFreezeSpec is the Spec of an order with the action fsfreeze.
type FSFreezeSpec struct {
	Mounts []string `json:"mounts"` // the directories where the file systems are mounted
}

// On returns the request to freeze the processes on these nodes.
func (s FreezeSpec) On(nodes ...string) OrderRequest { return orderOf("freeze", s, nodes) }

// On returns the request to freeze the file systems on these nodes.
func (s FSFreezeSpec) On(nodes ...string) OrderRequest { return orderOf("fsfreeze", s, nodes) }

func orderOf(action string, spec any, nodes []string) OrderRequest {
	text, _ := json.Marshal(spec) // strings and integers always encode
	return OrderRequest{Action: action, Spec: text, Nodes: nodes}
}
