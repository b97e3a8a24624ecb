// Package backup saves the lock table to a file, and prepares a new cluster that continues from
// such a file ([Restore]) or from the data of one surviving server ([Survivor]).
//
// Its names may change with each release.
//
// Restore and [Survivor.Recover] only put a table into a data directory. lockerd creates the
// cluster at its next start, when it knows its address and the time.
//
// # What must hold
//
//   - A truncated or changed file is refused: every file ends with a checksum.
//   - A restore or a recovery takes effect atomically, when the data directory's identity file
//     is replaced. After a crash before that step, lockerd acts as if neither had been started.
package backup

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

// A file has these parts:
//
//	the line "lockerd backup 1"
//	a line with the Header, as JSON
//	the table: see fsm.Snapshot.Encode
//	the SHA-256 of all preceding bytes (32 bytes)
const (
	magic   = "lockerd backup "
	version = "1"

	maxHeader = 4 << 10
	maxFile   = 4 << 30               // bytes; the same limit as for a Raft snapshot, enough for about 20 million locks
	maxTable  = maxFile - 2*maxHeader // leaves room for the other parts
)

// ErrDamaged is the error for a file that has changed since it was written.
var ErrDamaged = errors.New("the backup is damaged or incomplete")

// Header says where a table comes from.
type Header struct {
	Cluster string    `json:"cluster"`
	Node    string    `json:"node"`    // name of the node that made the copy
	Version string    `json:"version"` // that node's program version
	Time    time.Time `json:"time"`
	Stale   bool      `json:"stale,omitempty"` // the leader has not confirmed that the table was current at that time
}

// Write writes a backup.
func Write(w io.Writer, h Header, table *fsm.Snapshot) error {
	return write(w, h, func(w io.Writer) error {
		return table.Encode(func(b []byte) error { _, err := w.Write(b); return err })
	})
}

func write(w io.Writer, h Header, writeTable func(io.Writer) error) error {
	head, err := json.Marshal(h)
	if err != nil {
		return err
	}
	sum := sha256.New()
	both := io.MultiWriter(w, sum)
	if _, err := fmt.Fprintf(both, "%s%s\n%s\n", magic, version, head); err != nil {
		return err
	}
	err = writeTable(both)
	if err != nil {
		return err
	}
	_, err = w.Write(sum.Sum(nil))
	return err
}

// Save writes a backup to a file that only its owner can read. At any moment, the path has
// either its whole old content or the whole backup, which has been read back. For a table that could not
// be restored, the error is [fsm.ErrUnreadable].
func Save(path string, h Header, table *fsm.Snapshot) error {
	return SaveContext(context.Background(), path, h, table)
}

// SaveContext is like [Save], but gives up when ctx ends.
func SaveContext(ctx context.Context, path string, h Header, table *fsm.Snapshot) error {
	writeTable := func(w io.Writer) error { return replica.WriteChecked(ctx, w, table, maxTable) }
	return atomicfile.WriteChecked(path, 0o600, func(w io.Writer) error { return write(w, h, writeTable) }, checkFile)
}

// checkFile verifies the header and the checksum of a new file. Unlike Read, it needs little memory.
func checkFile(f *io.SectionReader) error {
	sum := sha256.New()
	in := bufio.NewReader(io.TeeReader(io.LimitReader(f, f.Size()-sha256.Size), sum))
	first, firstErr := in.ReadString('\n')
	head, headErr := in.ReadBytes('\n')
	_, tableErr := in.WriteTo(io.Discard)
	stored, sumErr := io.ReadAll(f)
	err := cmp.Or(firstErr, headErr, tableErr, sumErr)
	if err != nil {
		return fmt.Errorf("read the backup back: %w", err)
	}
	if first != magic+version+"\n" || !bytes.Equal(stored, sum.Sum(nil)) {
		return fmt.Errorf("%w: the new file differs from what was written", ErrDamaged)
	}
	_, err = parseHeader(head[:len(head)-1])
	return err
}

func parseHeader(line []byte) (h Header, err error) {
	err = json.Unmarshal(line[:min(len(line), maxHeader)], &h)
	if err != nil || len(line) > maxHeader || !datadir.IsID(h.Cluster) {
		return h, fmt.Errorf("%w: its header cannot be read", ErrDamaged)
	}
	return h, nil
}

// Read reads a backup, and checks its checksum and its table, as [fsm.Restore] does.
func Read(r io.Reader) (Header, *fsm.Machine, error) {
	in := bufio.NewReader(io.LimitReader(r, maxFile+1))
	start, err := in.Peek(len(magic))
	switch {
	case err != nil && err != io.EOF:
		return Header{}, nil, err
	case bytes.HasPrefix(start, []byte("\x1f\x8b")), bytes.HasPrefix(start, []byte("\x28\xb5\x2f\xfd")): // gzip, zstd
		return Header{}, nil, errors.New("the file is compressed: unpack it first")
	case len(start) == 0:
		return Header{}, nil, errors.New("the file is empty")
	case string(start) != magic:
		return Header{}, nil, errors.New("this is not a backup of lockerd: lockctl snapshot save makes one")
	}
	b, err := io.ReadAll(in)
	if err != nil {
		return Header{}, nil, err
	}
	return parse(b)
}

func parse(b []byte) (h Header, m *fsm.Machine, err error) {
	first, rest, _ := bytes.Cut(b[len(magic):], []byte("\n"))
	end := max(len(b)-sha256.Size, 0)
	sum := sha256.Sum256(b[:end])
	switch {
	case string(first) == version+"\r":
		return h, nil, fmt.Errorf("%w: its line ends were converted to CRLF; copy it as a binary file", ErrDamaged)
	case len(b) > maxFile:
		return h, nil, fmt.Errorf("%w: it has more than %d bytes", ErrDamaged, maxFile)
	case len(rest) < sha256.Size || !bytes.Equal(sum[:], b[end:]):
		return h, nil, fmt.Errorf("%w: its checksum is wrong; use another backup", ErrDamaged)
	case string(first) != version:
		return h, nil, errors.New("a later release has written this backup: use that release")
	}
	head, table, _ := bytes.Cut(rest[:len(rest)-sha256.Size], []byte("\n"))
	h, err = parseHeader(head)
	if err != nil {
		return h, nil, err
	}
	m, err = fsm.Restore(table)
	return h, m, err
}

// Load reads a backup from a file.
func Load(path string) (Header, *fsm.Machine, error) {
	f, err := os.Open(path)
	if err != nil {
		return Header{}, nil, err
	}
	defer f.Close()
	h, m, err := Read(f)
	if err != nil {
		err = fmt.Errorf("read %s: %w", path, err)
	}
	return h, m, err
}

// Locks lists the holds and waiters of a table, as the HTTP API does.
func Locks(m *fsm.Machine) api.Locks { return view.Locks(m.Snapshot().Table(m.Now()), "") }
