package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"text/tabwriter"
)

// recovery is a measurement of lockbench: the time from a kill to the next grant.
type recovery struct {
	name  string
	field string // the field of lockbench's JSON that has the times
	args  []string
}

var recoveries = []recovery{
	{"leader", "walking", []string{"failover", "--runs", "1"}},
	{"holder", "death", []string{"deaths", "--runs", "20"}},
}

// delays are the times of one run of lockbench, in milliseconds.
type delays struct {
	P50   float64 `json:"p50_ms"`
	Worst float64 `json:"worst_ms"`
}

// compareRecovery lets lockerd and the baseline take turns at each recovery, and prints the times.
func (o *options) compareRecovery(ctx context.Context, out io.Writer) error {
	builds := [...]*lockerd{{name: usualName, program: o.lockerd}, {name: baselineName, program: o.baseline}}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nTime from kill -9 to the next grant.\n\nkilled\t\tp50 ms\tworst ms")
	for _, r := range recoveries {
		var middle, worst [len(builds)][]float64
		for round := range o.rounds {
			fmt.Fprintf(os.Stderr, "killing a %s: round %d of %d\n", r.name, round+1, o.rounds)
			for i := range builds {
				i = (i + round) % len(builds)
				d, err := r.measure(ctx, builds[i].program, o.servers)
				if err != nil {
					return fmt.Errorf("kill a %s of %s: %w", r.name, builds[i].name, err)
				}
				middle[i], worst[i] = append(middle[i], d.P50), append(worst[i], d.Worst)
			}
		}
		for i, b := range builds {
			fmt.Fprintf(w, "%s\t%s\t%.1f\t%.1f\n", r.name, b.name, median(middle[i]), slices.Max(worst[i]))
		}
	}
	return w.Flush()
}

// measure runs the lockbench beside this program, which starts a cluster of the given lockerd.
func (r recovery) measure(ctx context.Context, program string, servers int) (delays, error) {
	self, err := os.Executable()
	if err != nil {
		return delays{}, err
	}
	args := slices.Concat(r.args, []string{"--json", "--no-goals", "--servers", fmt.Sprint(servers)})
	if program != "" {
		args = append(args, "--lockerd", program)
	}
	var log bytes.Buffer
	cmd := exec.CommandContext(ctx, filepath.Join(filepath.Dir(self), "lockbench"), args...)
	cmd.Stderr = &log
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // lockbench then removes its servers
	output, err := cmd.Output()
	if err != nil {
		return delays{}, fmt.Errorf("%w: %s", err, reason(log.String()))
	}
	return r.parse(output)
}

func (r recovery) parse(output []byte) (d delays, err error) {
	var fields map[string]json.RawMessage
	if json.Unmarshal(output, &fields) != nil || json.Unmarshal(fields[r.field], &d) != nil {
		return d, fmt.Errorf("the output of lockbench has no times named %q; run make build", r.field)
	}
	return d, nil
}
