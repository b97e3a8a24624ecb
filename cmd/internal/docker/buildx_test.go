package docker

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestTheChoiceOfABuilderSurvivesAJob(t *testing.T) {
	const engine = "unix:///var/run/docker.sock"
	for _, c := range []struct{ before, inJob, after string }{{"multi", "", "multi"}, {"multi", "new", "new"}, {"", "new", "new"}} {
		s := Setup{Engine: Engine{Endpoint: engine}, Dir: t.TempDir(), Buildx: t.TempDir()}
		write := func(dir, name, format string, args ...any) {
			err := os.WriteFile(filepath.Join(dir, name), fmt.Appendf(nil, format, args...), 0o600)
			if err != nil {
				t.Fatal(err)
			}
		}
		want := func(dir string, want choice) {
			var got choice
			err := ReadFile(filepath.Join(dir, "current"), &got)
			if got != want {
				t.Errorf("%+v: got %+v (%v), want %+v", c, got, err, want)
			}
		}
		os.Mkdir(filepath.Join(s.Buildx, "instances"), 0o700)
		write(s.Buildx, "current", `{"Key": %q, "Name": %q}`, engine, c.before)
		dir := s.LendBuilder()
		if c.before == "" {
			dir += s.Buildx
		} else {
			want(dir, choice{Key: s.Host(), Name: c.before})
		}
		if c.inJob != "" {
			write(dir, "current", `{"Key": %q, "Name": %q}`, s.Host(), c.inJob)
		}
		write(dir, "instances/new", `{"Nodes": [{"Endpoint": %q}]}`, s.Host())
		s.ReturnBuilder()
		want(s.Buildx, choice{Key: engine, Name: c.after})
		var builder struct{ Nodes [1]struct{ Endpoint string } }
		err := ReadFile(filepath.Join(s.Buildx, "instances/new"), &builder)
		if builder.Nodes[0].Endpoint != engine {
			t.Errorf("%+v: the job's builder is %+v (%v)", c, builder, err)
		}
	}
}
