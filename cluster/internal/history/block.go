package history

import (
	"encoding/binary"
	"hash/crc32"
	"math"
	"time"
)

const (
	// A block is full when its records have this size, or span this time.
	blockBytes = 64 << 10
	blockTime  = time.Hour

	filterBytes = 512
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// header describes a block. It is stored with package binary, followed by its checksum.
type header struct {
	From, To    Position // the block has all records from From on, and before To
	First, Last int64    // the times of From and To
	Earliest    int64    // no record began before this time
	Sum         uint32   // the checksum of the records
	Names       filter
}

// block is a span of the history. Only Store.open ever changes.
type block struct {
	header
	data    []byte   // the records, unless they are in a segment
	segment *segment // nil while the block is in memory; Sum and Names are not set then
}

func newBlock(at Position, now int64) *block {
	return &block{header: header{From: at, To: at, First: now, Earliest: math.MaxInt64}}
}

// key sorts the blocks of a segment. A block that has grown replaces its earlier version.
func (h *header) key() []byte {
	b, _ := binary.Append(nil, binary.BigEndian, h.From) // it fails only for types without a fixed size
	return b
}

func (h *header) encode() []byte {
	b, _ := binary.Append(nil, binary.BigEndian, h)
	return binary.BigEndian.AppendUint32(b, checksum(b))
}

func decodeHeader(b []byte) (h header, err error) {
	n, err := binary.Decode(b, binary.BigEndian, &h)
	if err != nil || len(b) != n+4 || binary.BigEndian.Uint32(b[n:]) != checksum(b[:n]) {
		return h, errDamaged
	}
	return h, nil
}

// storedIn returns the block as it is known once it is in a segment.
func (b *block) storedIn(g *segment) *block {
	s := &block{header: b.header, segment: g}
	s.Sum = checksum(b.data)
	_ = eachRecord(b.data, func(e encoded) { // the data has never left memory
		e.eachLock(s.Names.add)
		if e.kind() == PrefixAction {
			s.Names.addAll()
		}
	})
	return s
}

// filter is a Bloom filter of the names of locks.
type filter [filterBytes / 8]uint64

func bitsOf(name []byte) (i, j uint32) {
	h := checksum(name)
	return h % (8 * filterBytes), (h >> 16) % (8 * filterBytes)
}

func (f *filter) add(name []byte) {
	i, j := bitsOf(name)
	f[i/64] |= 1 << (i % 64)
	f[j/64] |= 1 << (j % 64)
}

func (f *filter) addAll() {
	for i := range f {
		f[i] = math.MaxUint64
	}
}

func (f *filter) mayHave(name []byte) bool {
	i, j := bitsOf(name)
	return (f[i/64]>>(i%64))&(f[j/64]>>(j%64))&1 == 1
}
