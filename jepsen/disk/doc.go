// Package disk makes a small file system for each node, and makes it fail: it can lose power,
// block or fail writes, or run out of space.
//
// Its names may change with each release.
//
// Invariant: this package only touches file systems that it has made. Their images are in
// memory, in files without a directory entry. The kernel removes the loop device when the file
// system is unmounted.
package disk
