package runner

import (
	"os"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

// inNamespaces says what an ordinary user's job finds in namespaces of its own.
const inNamespaces = "sudo and other set-user-id programs gain no rights in the job, and other owners and groups appear as nobody (65534), " +
	"so that tar, cp -p and rsync -a get them wrong"

// filesStay is the warning for a job that repeats work.
const filesStay = "its files do not go back in time; check its result if it appends, renames or removes files"

// foretell says at a job's first checkpoint what will differ if it continues.
func (r *runner) foretell(m *checkpoint.Manifest) {
	if os.Geteuid() != 0 && !r.Setuid {
		r.say("after a move, %s; to avoid that, add --checkpoint-setuid on all hosts", inNamespaces)
	}
	if m.LocalTemp {
		r.say("the job's temporary files do not move with it; if it makes any, as mktemp and sort do, set TMPDIR to a directory that all hosts share")
	}
}

// tellDifferences says what a job that has just been restored has lost.
func (r *runner) tellDifferences(m *checkpoint.Manifest) {
	if r.warnings.facts.Repeats {
		r.say("the job repeats its work since then, but " + filesStay)
	}
	host, _ := os.Hostname()
	boot, _ := checkpoint.Boot()
	if m.LocalTemp && (host != m.Host || boot != m.Boot) {
		r.say("the job has no shared TMPDIR, so its temporary files from %s may be missing; if it has made any, check its result", m.Host)
	}
	if m.Affinity {
		r.say("the job had chosen its processors, as with taskset, and now runs on those of this lockersh")
	}
}
