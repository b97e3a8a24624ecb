package adminhttp

import (
	"context"
	"net/http"

	"github.com/lockerd/lockerd/cluster/backup"
)

// snapshot answers GET /v1/snapshot[?stale=1] with a backup.
func (p *webPort) snapshot(w http.ResponseWriter, r *http.Request) {
	who, ok := p.admin(w, r)
	if !ok {
		return
	}
	stale, err := flag(r, "stale")
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), httpWait)
	defer cancel()
	h, table, err := p.node.Backup(ctx, stale)
	if err != nil {
		failNode(w, err)
		return
	}
	// After the first byte, the client could not be told why the backup fails.
	err = table.EncodeChecked(func([]byte) error { return r.Context().Err() })
	if err != nil {
		fail(w, http.StatusInternalServerError, err)
		return
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	err = backup.Write(steadyWriter{w}, h, table) // after an error, the client notices the missing checksum
	p.log.Info("backup", "stale", stale, "who", who.String(), "from", who.From, "error", err)
}

// steadyWriter gives each write a deadline of its own, so a long answer may take any time.
type steadyWriter struct{ http.ResponseWriter }

func (w steadyWriter) Write(b []byte) (int, error) {
	_ = extendDeadline(http.NewResponseController(w.ResponseWriter)) // if it fails, so does the write
	return w.ResponseWriter.Write(b)
}
