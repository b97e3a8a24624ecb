package systest

import (
	"fmt"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// Cron has a short PATH, and a log's folder can go away. The job has succeeded before, so the check knows it.
func TestCheckReportsAJobThatCannotStart(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := start(t, farm.Options{})
	d.use(f.Nodes[0])
	d.expect(0, "", `mkdir tools logs; printf '#!/bin/sh\n' >tools/nightly; chmod +x tools/nightly`)
	awaitLatestFormat(t, f)
	for status, call := range map[int]string{127: "-- nightly", 73: "--log gone/log -- tools/nightly"} {
		const succeed = "lockersh --lock night --job night --log logs/log -- tools/nightly; lockctl jobs --check"
		d.expect(0, "^OK: 0 of 1 ", succeed)
		d.expect(status, "cannot (run|open)", "lockersh --lock night --job night "+call)
		d.expect(1, fmt.Sprintf(`nightly has failed at .*: exit %d\n`, status), "lockctl jobs --check")
		d.expect(0, "^OK: 0 of 1 ", succeed)
	}
}
