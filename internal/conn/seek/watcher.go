package seek

import "errors"

// ErrWatcherAway says that the cluster names a node that watches a process, but the client cannot use that node's
// ports. That is usual in a container with a network of its own.
var ErrWatcherAway = errors.New("the node of this host gave no anchor")
