package executor

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

// While a checkpoint or a restart is under way, a private directory beside the context file contains a
// copy of the job's memory. If the executor and its helpers are all killed, that copy stays behind. So
// each order records the directory of its context file. When lockerd starts again, the new executor
// removes the copy there. The record is a file in x.records, named by the order's number.

// record notes that an order works in dir. Calling forget removes the record.
func (x *Executor) record(order uint64, dir string) (forget func(), err error) {
	if x.records == "" {
		return func() {}, nil
	}
	path := filepath.Join(x.records, strconv.FormatUint(order, 10))
	if err = os.MkdirAll(x.records, 0o700); err == nil {
		err = os.WriteFile(path, []byte(dir), 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("record the directory of this order: %w", err)
	}
	return func() { _ = os.Remove(path) }, nil
}

// listRecords returns the paths of the records that earlier executors left.
func listRecords(records string) (paths []string) {
	entries, _ := os.ReadDir(records) // there may be none
	for _, e := range entries {
		if _, err := strconv.ParseUint(e.Name(), 10, 64); err == nil {
			paths = append(paths, filepath.Join(records, e.Name()))
		}
	}
	return paths
}

// sweep removes the unused copies of memory that earlier executors left, and their records.
func (x *Executor) sweep() {
	for _, path := range x.oldRecords {
		if dir, err := readRecord(path); err == nil && filepath.IsAbs(dir) {
			checkpoint.Sweep(dir)
		}
		_ = os.Remove(path)
	}
}

// readRecord reads the name of a directory, at most PATH_MAX bytes.
func readRecord(path string) (dir string, err error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, unix.PathMax))
	return string(text), err
}
