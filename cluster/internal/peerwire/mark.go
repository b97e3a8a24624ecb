package peerwire

import (
	"encoding/binary"

	"github.com/lockerd/lockerd/fsm/schema"
)

// MaxMark is the largest size of an encoded Mark, in bytes.
const MaxMark = 5 * binary.MaxVarintLen64

// Mark tells an agent which log entries had no events for it: see package peers.
type Mark struct {
	// The events of the entries after Last, up to Index, are in the frame just before the mark, if there are any.
	Index, Last uint64

	// LastOfNode is like Last, but also counts the events for the clients of an incarnation. Both are
	// zero if the server does not know the agent's incarnation.
	Node       schema.Incarnation
	LastOfNode uint64

	Fence schema.Fence // the highest that the cluster has given out; a leader of format 16 omits it
}

// Append appends the payload of a FrameMark.
func (m Mark) Append(dst []byte) []byte {
	for _, n := range [...]uint64{m.Index, m.Last, uint64(m.Node), m.LastOfNode, uint64(m.Fence)} {
		dst = binary.AppendUvarint(dst, n)
	}
	return dst
}

// DecodeMark decodes a FrameMark. It ignores what later releases may append.
func DecodeMark(b []byte) (m Mark, err error) {
	for _, n := range [...]*uint64{&m.Index, &m.Last, (*uint64)(&m.Node), &m.LastOfNode} {
		*n, b, err = Uvarint(b)
		if err != nil {
			return Mark{}, err
		}
	}
	fence, _ := binary.Uvarint(b) // 0 if there is none
	m.Fence = schema.Fence(fence)
	return m, nil
}
