// Package locker takes, keeps and releases one hold over the line protocol. lockersh, lockctl and the public
// package client are built on it. Its names may change with each release, so a new feature of lockersh belongs here,
// and in package client only if Go programs are to rely on it.
//
// [Locker.Lock] (lock.go) makes attempts until a server answers. A monitor (watch.go) then stays connected, renews
// the hold, and notices its loss. It may start a moment after the grant (nap.go). [Locker.Unlock] (locker.go) releases the
// hold, and [Settle] waits for the releases that go on in the background.
// The Lockers of a [Group] share their connections.
//
// Invariant: a Locker reports a lock as held only after it has read a server's answer that says so. It relies on a
// lease only while the lease certainly lasts, by its own clock.
package locker
