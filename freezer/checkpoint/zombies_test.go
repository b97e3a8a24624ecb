package checkpoint

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// systest has the ordinary user's job, whose killed child hides its status after a restore.
func TestUnreapedChildKeepsItsStatusOrTheSaveIsRefused(t *testing.T) {
	t.Parallel()
	criu := needCRIU(t)
	testenv.NeedProgram(t, "perl")
	for _, c := range []struct{ end, status, refusal string }{
		{"exit 127", "32512", ""}, {"exit 128", "32768", "status 128"}, {"kill 40, $$", "40", "signal 40"},
	} {
		j := startJob(t, exec.Command("perl", "-e", `$| = 1; $child = fork or do { `+c.end+` }; sub pause { select undef, undef, undef, 0.02 }
			pause until do { open my $stat, "/proc/$child/stat"; <$stat> =~ / Z / }; print "ended\n"; pause until -e "end"; wait; print "$?\n"`))
		if c.refusal == "" {
			file, _ := j.save(t)
			restart(t, Plan{File: file})
		} else {
			_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: j.path("job.ckpt"), Signal: syscall.SIGKILL, CRIU: criu})
			if err == nil || !strings.Contains(err.Error(), c.refusal) {
				t.Fatalf("%s: got %v, want a refusal that names the %s", c.end, err, c.refusal)
			}
		}
		runIn(t, j.dir, "touch end")
		j.await(t, "the status "+c.status, func() bool { return strings.Join(j.lines(), " ") == "ended "+c.status })
	}
}
