package wire

import (
	"encoding/binary"
	"hash/crc32"
)

// ChunkSize is roughly how many bytes a [ChunkWriter] passes on at a time.
const ChunkSize = 64 << 10

// ChunkWriter passes an encoding to Write in chunks. After the first error it writes nothing more.
type ChunkWriter struct {
	Write  func([]byte) error
	Buffer []byte // not written yet
	Sum    uint32 // CRC-32C of all chunks so far
	Err    error
}

// Flush writes w.Buffer as one chunk, if it has at least size bytes.
func (w *ChunkWriter) Flush(size int) {
	if w.Err == nil && len(w.Buffer) >= size {
		w.Sum = crc32.Update(w.Sum, crc32.MakeTable(crc32.Castagnoli), w.Buffer)
		w.Err = w.Write(w.Buffer)
		w.Buffer = w.Buffer[:0]
	}
}

// WriteList writes a count, and then the items. A chunk may end after any item.
func WriteList[T any](w *ChunkWriter, list []T, appendItem func([]byte, T) []byte) {
	w.Buffer = binary.AppendUvarint(w.Buffer, uint64(len(list)))
	for i := 0; i < len(list) && w.Err == nil; i++ {
		w.Buffer = appendItem(w.Buffer, list[i])
		w.Flush(ChunkSize)
	}
}
