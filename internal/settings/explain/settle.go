package explain

import (
	"fmt"

	"github.com/lockerd/lockerd/internal/host/settle"
)

// KeptByWait is the KeptBy of a killed job whose last calls may still arrive.
func KeptByWait(w settle.Wait) string {
	switch {
	case w.AllMounts:
		return KeptByHostsWrites
	case w.Recovered:
		return fmt.Sprintf("%s (%.100s answers again, and gets %.0f minutes for late calls)", KeptByWrites, w.Server, settle.LongCalm.Minutes())
	case w.Server != "":
		return fmt.Sprintf("%s (waiting for %.100s)", KeptByWrites, w.Server)
	}
	return KeptByWrites
}
