// Package wire encodes the numbers, texts and lists of which the lock table's records consist. It knows no record.
//
// Each value has exactly one valid encoding, so equal tables have equal bytes. The functions named Append write
// values, and a [Reader] reads them back. [Fields] does both with one list, so that the two directions cannot differ.
// A [ChunkWriter] writes a large snapshot in pieces.
package wire
