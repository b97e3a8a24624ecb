// Package call has the stages that all modes of lockersh share. [New] and [Call.Begin] prepare a call, [Call.Run] passes it to
// its [Mode], which waits with [Call.AwaitLock], and [Call.End] returns the exit status. This package imports no mode.
package call
