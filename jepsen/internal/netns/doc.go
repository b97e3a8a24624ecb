// Package netns makes hosts on a separate network, and injects network faults.
//
// A host is a network namespace with one interface on a bridge. The namespace has no name and is
// kept alive by an open descriptor, so the kernel removes it when this process ends. The process
// must itself run in an empty network namespace (see package run). New returns an error in any
// other namespace.
//
// Each host has nftables rules that drop packets from a set of source addresses. So Host.Cut
// works in one direction. To disconnect two hosts, call it on both.
package netns
