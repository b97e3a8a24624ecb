package cluster_test

import _ "github.com/lockerd/lockerd/cluster/walfiles" // a server's log is in segment files
