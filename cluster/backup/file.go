// Package backup saves the lock table to a file, and prepares a new cluster that continues from
// such a file ([Restore]) or from the data of one surviving server ([Survivor]).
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
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/atomicfile"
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
	maxFile   = 4 << 30 // bytes; the same limit as for a Raft snapshot, enough for about 20 million locks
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
	head, err := json.Marshal(h)
	if err != nil {
		return err
	}
	sum := sha256.New()
	both := io.MultiWriter(w, sum)
	if _, err := fmt.Fprintf(both, "%s%s\n%s\n", magic, version, head); err != nil {
		return err
	}
	if err := table.Encode(func(b []byte) error { _, err := both.Write(b); return err }); err != nil {
		return err
	}
	_, err = w.Write(sum.Sum(nil))
	return err
}

// Save writes a backup to a file that only its owner can read. At any moment, the path has
// either its whole old content or the whole backup.
func Save(path string, h Header, table *fsm.Snapshot) error {
	return atomicfile.WriteFunc(path, 0o600, func(w io.Writer) error { return Write(w, h, table) })
}

// Read reads a backup, and checks its checksum and the invariants of its table.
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
	if len(head) > maxHeader || json.Unmarshal(head, &h) != nil || !datadir.IsID(h.Cluster) {
		return h, nil, fmt.Errorf("%w: its header cannot be read", ErrDamaged)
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
