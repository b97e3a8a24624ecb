// Package takeover hands a hold over to the processes that outlive lockersh. The shepherd is the parent of the command, the
// keeper watches the command of --exec, and the courier retries a release.
package takeover
