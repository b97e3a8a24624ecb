package nemesis

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/db"
)

// startTimeout is how long the harness waits after it has started a node with damaged files. In this
// time, the node should either serve clients or exit.
const startTimeout = 20 * time.Second

// Paths of a node's files, relative to its disk.
const (
	voteFile     = "data/raft.db" // terms and votes; with --log-store bolt, also the log
	logFiles     = "data/log/*.wal"
	snapshotDirs = "data/snapshots/*-*-*[0-9]" // TERM-INDEX-TIME; unfinished ones end in .tmp
)

// importantBytes matches the most important content of a log or a snapshot: the names of
// locks, and the index of the last log entry in a snapshot.
var importantBytes = regexp.MustCompile(`l[0-9]|"Index":[0-9]+`)

// damageFunc returns a damaged copy of a file's content, and a description of the damage. It
// may change b.
type damageFunc func(rng *rand.Rand, b []byte) ([]byte, string)

// flip flips one bit. In half of the cases it changes the last digit of a match of
// importantBytes, if there is one. Otherwise it flips any bit.
func flip(rng *rand.Rand, b []byte) ([]byte, string) {
	at := 0
	if places := importantBytes.FindAllIndex(b, -1); len(places) > 0 && rng.IntN(2) == 0 {
		at = places[rng.IntN(len(places))][1] - 1
		b[at] ^= 1 // gives another digit
		return b, fmt.Sprintf("the digit at byte %d", at)
	}
	for range 1000 { // most of a new log file is zero, so look for a byte that is not
		if at = rng.IntN(len(b)); b[at] != 0 {
			break
		}
	}
	b[at] ^= 1 << rng.IntN(8)
	return b, fmt.Sprintf("byte %d", at)
}

// cut removes the end of a file.
func cut(rng *rand.Rand, b []byte) ([]byte, string) {
	left := rng.IntN(len(b))
	return b[:left], fmt.Sprintf("%d of %d bytes left", left, len(b))
}

// bitflip flips one bit of a node's log, or of the file with its terms and votes, while the node is
// down. If the node refuses to start, the undamaged file is put back when the fault is healed, as if
// from a backup. If the node starts, its table must still agree with the other nodes.
func bitflip(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return e.damageLog(ctx, rng, flip)
}

// truncate removes the end of a node's log, or of the file with its terms and votes, while the
// node is down.
func truncate(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return e.damageLog(ctx, rng, cut)
}

func (e *Env) damageLog(ctx context.Context, rng *rand.Rand, how damageFunc) (string, func() error, error) {
	n := e.pickNode(ctx, rng)
	n.Kill()
	files, err := filepath.Glob(filepath.Join(n.Disk.Dir, logFiles))
	if err != nil || len(files) == 0 || rng.IntN(3) == 0 {
		files = []string{filepath.Join(n.Disk.Dir, voteFile)}
	}
	return e.damageFiles(ctx, rng, n, how, []string{files[rng.IntN(len(files))]})
}

// snapFlip flips one bit in a node's newest snapshot, or in each of its snapshots, while the
// node is down. The bit is in the table or in the metadata, such as the log index. The node may
// refuse to start, or start from an older snapshot and get the rest from other nodes.
func snapFlip(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return e.damageSnapshots(ctx, rng, flip)
}

// snapCut is like snapFlip, but removes the end of the file instead of flipping a bit.
func snapCut(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return e.damageSnapshots(ctx, rng, cut)
}

func (e *Env) damageSnapshots(ctx context.Context, rng *rand.Rand, how damageFunc) (string, func() error, error) {
	n := e.pickNode(ctx, rng)
	err := db.Await(ctx, "a snapshot of "+n.Name, func() error {
		_, err := snapshots(n)
		return err
	})
	if err != nil {
		return "", nil, err
	}
	n.Kill()
	dirs, err := snapshots(n) // list them again, since the node may have deleted one before the kill
	if err != nil {
		return "", startAll([]*db.Node{n}), err
	}
	if rng.IntN(2) == 0 {
		dirs = dirs[:1]
	}
	file := []string{"state.bin", "meta.json"}[rng.IntN(2)]
	for i, d := range dirs {
		dirs[i] = filepath.Join(d, file)
	}
	return e.damageFiles(ctx, rng, n, how, dirs)
}

// snapshots returns the directories of a node's snapshots, newest first.
func snapshots(n *db.Node) ([]string, error) {
	dirs, err := filepath.Glob(filepath.Join(n.Disk.Dir, snapshotDirs))
	if err == nil && len(dirs) == 0 {
		err = errors.New("there is no snapshot yet")
	}
	index := func(dir string) (i uint64) {
		_, rest, _ := strings.Cut(filepath.Base(dir), "-")
		_, _ = fmt.Sscan(strings.Replace(rest, "-", " ", 1), &i) // a name without an index sorts last
		return i
	}
	slices.SortFunc(dirs, func(a, b string) int { return cmp.Compare(index(b), index(a)) })
	return dirs, err
}

// damageFiles damages files of a stopped node, starts the node, and waits until it serves or
// has ended.
func (e *Env) damageFiles(ctx context.Context, rng *rand.Rand, n *db.Node, how damageFunc, paths []string) (string, func() error, error) {
	did := n.Name + ":"
	restore := func() error { return nil }
	for _, path := range paths {
		sound, err := os.ReadFile(path)
		if err != nil || len(sound) == 0 {
			return "", startAll([]*db.Node{n}), errors.Join(fmt.Errorf("damage %s: %d bytes", path, len(sound)), err)
		}
		before := restore
		restore = func() error { return errors.Join(before(), os.WriteFile(path, sound, 0o600)) }
		bad, where := how(rng, bytes.Clone(sound))
		if err := os.WriteFile(path, bad, 0o600); err != nil {
			return "", func() error { return errors.Join(restore(), n.Start()) }, err
		}
		did += fmt.Sprintf(" %s, %s;", strings.TrimPrefix(path, n.Disk.Dir+"/data/"), where)
	}
	repair := func() error { return errors.Join(restore(), n.Start()) }
	if err := n.StartExcused(); err != nil {
		return "", repair, err
	}
	if !awaitOutcome(ctx, n) && !n.Running() {
		return did + " refused", repair, nil
	}
	// Do not restore the old files. The node may have confirmed new entries since it started, and
	// the old files lack them.
	return did + " accepted", startAll([]*db.Node{n}), nil
}

// awaitOutcome waits until a node serves or has ended, and says whether it serves.
func awaitOutcome(ctx context.Context, n *db.Node) bool {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	serves := false
	// A timeout is not an error of the harness. If the node never serves, the check "it recovers" fails.
	_ = db.Await(ctx, n.Name+" to serve", func() error {
		err := n.Ready(ctx)
		serves = err == nil
		if !n.Running() {
			return nil
		}
		return err
	})
	return serves
}
