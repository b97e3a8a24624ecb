// Package systest tests the cluster from outside. It runs real lockerd processes on real disks
// and sockets. It kills, stops and restarts them while clients of both protocols use them. Real
// processes hold locks for as long as they live.
//
// Its names may change with each release.
//
// It checks what a user would notice: the owner of a lock, the order in which waiters get it, how long
// clients get no answer, and what a program prints when it refuses a request. The tests wait for
// conditions. They sleep mainly to check that nothing happens in that time, or to cause a fault at a
// random moment. [farm] runs the processes of the cluster, and the type shell in shell_test.go runs scripts on its hosts.
package systest
