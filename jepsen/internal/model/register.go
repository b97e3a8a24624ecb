package model

import (
	"fmt"

	"github.com/anishathalye/porcupine"
)

// Write is an input of Register: a write of a value with a fencing token, or a read.
type Write struct {
	Value int
	Token uint64
	Read  bool // this is a read; WriteResult.Value is what it returned
}

// WriteResult is the output for a Write.
type WriteResult struct {
	Accepted bool
	Value    int
}

// Cell is the state of a register that checks tokens.
type Cell struct {
	Value    int
	MaxToken uint64
}

// stepRegister is the specification of the register. The register accepts a write unless it has
// accepted one with a greater token before.
func stepRegister(s Cell, in Write, out WriteResult) (bool, Cell) {
	switch {
	case in.Read:
		return s.Value == out.Value, s
	case out.Accepted:
		return in.Token >= s.MaxToken, Cell{in.Value, in.Token}
	}
	return in.Token < s.MaxToken, s
}

// Register is the model of one register. Package check does not use it: in real runs the protected
// data is a set, and the check "no element is lost" compares its final content with the writes.
var Register = porcupine.Model{
	Init: func() any { return Cell{} },
	Step: func(st, in, out any) (bool, any) {
		ok, s := stepRegister(st.(Cell), in.(Write), out.(WriteResult))
		return ok, s
	},
	Equal:             func(a, b any) bool { return a.(Cell) == b.(Cell) },
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v -> %+v", in, out) },
}
