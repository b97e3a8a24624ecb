// Package schema has the records of the lock table, with their limits and their bytes. The rules that change a table are in
// package fsm. A program that only sends commands, or shows holds, needs only this package.
//
// Its names may change with each release.
package schema
