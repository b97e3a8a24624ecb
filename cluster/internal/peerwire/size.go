package peerwire

import (
	"encoding/binary"
	"fmt"
)

// CheckSize returns an error unless a question or an answer fits into a frame of at most limit bytes, together with
// its id and one more byte. The receiver of a larger frame would close the connection.
func CheckSize(payload []byte, limit int) error {
	if len(payload)+binary.MaxVarintLen64+1 > limit {
		return fmt.Errorf("%d bytes are too many for a message between nodes, whose limit is %d: ask a server directly", len(payload), limit)
	}
	return nil
}
