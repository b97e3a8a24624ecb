// Package shtest lets the tests of the parts of lockersh run the whole program, against a node or a fake server.
package shtest
