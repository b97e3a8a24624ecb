// Package overlay builds variants of a program without changing its source: "go build -overlay"
// reads patched copies of some files instead.
//
// Its names may change with each release.
//
// A variant is a list of small replacements. The text to replace must occur exactly once in its
// file. If it does not, Write returns an error. Without this check, a change of the source could
// silently turn a variant into the unpatched program.
//
// [Repeatable] uses the same means to give the simulation of fates a runtime without chance.
package overlay
