package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/bench/internal/holders"
)

// holderOptions are those of --counter and --death, which stop and kill the holders of a lock.
type holderOptions struct {
	isCounter, isDeath bool
	counter            holders.Counter
	death              holders.Death
	json               bool
}

func (h *holderOptions) chosen() bool { return h.isCounter || h.isDeath }

func (h *holderOptions) define(f *pflag.FlagSet) {
	f.BoolVar(&h.isCounter, "counter", false, "count the updates that lockersh and etcdctl lock lose when holders are stopped, instead")
	f.IntVar(&h.counter.Processes, "processes", 8, "with --counter: `N` processes add 1 to a number in a file")
	f.IntVar(&h.counter.Times, "times", 20, "with --counter: each process adds 1 `N` times")
	f.IntVar(&h.counter.Pauses, "pauses", 5, "with --counter: stop `N` holders, spread over the test")
	f.DurationVar(&h.counter.Pause, "pause", 0, "with --counter: stop each of them for this `time` (default: twice the --ttl plus 2s)")
	f.BoolVar(&h.isDeath, "death", false, "measure how soon lockersh and etcdctl lock run the next command when a holder is killed, instead")
	f.IntVar(&h.death.Runs, "runs", 20, "with --death: kill `N` holders in each way")
	f.DurationSliceVar(&h.death.TTLs, "ttl", []time.Duration{2 * time.Second}, "with --counter or --death: the `time` to live of a lease; --death takes several, separated by commas")
	f.BoolVar(&h.json, "json", false, "with --counter or --death: print the result as JSON")
}

// complete fills in the chosen test, and checks it.
func (h *holderOptions) complete() error {
	switch {
	case h.isCounter && h.isDeath:
		return errors.New("give either --counter or --death")
	case h.isDeath:
		return h.death.Validate()
	case h.isCounter && len(h.death.TTLs) != 1:
		return errors.New("--counter takes only one --ttl")
	case h.isCounter:
		h.counter.TTL = h.death.TTLs[0]
		h.counter = h.counter.WithDefaults()
		return h.counter.Validate()
	case h.json:
		return errors.New("--json needs --counter or --death")
	}
	return nil
}

// A holderReport is the result of --counter or --death.
type holderReport interface {
	Print(io.Writer) error
	Verdict() (holders.Verdict, string)
}

// compareHolders runs the chosen test, and prints its result. It fails unless lockersh has passed.
func (o *options) compareHolders(ctx context.Context, out io.Writer) error {
	self, _, err := o.programs()
	if err != nil {
		return err
	}
	job, err := exec.LookPath(filepath.Join(filepath.Dir(self), "versus-job"))
	if err != nil {
		return fmt.Errorf("%w; run make versus, which builds it", err)
	}
	var r holderReport
	err = o.withHolderSetup(ctx, job, func(ctx context.Context, s holders.Setup) (err error) {
		if o.holders.isCounter {
			r, err = o.holders.counter.Run(ctx, s)
		} else {
			r, err = o.holders.death.Run(ctx, s)
		}
		return err
	})
	if err != nil {
		return err
	}
	verdict, why := r.Verdict()
	if o.holders.json {
		e := json.NewEncoder(out)
		e.SetIndent("", "  ")
		err = e.Encode(map[string]any{"result": r, "verdict": why})
	} else {
		err = r.Print(out)
	}
	if err == nil && verdict != holders.Pass {
		err = fmt.Errorf("the test has not passed: %s", why)
	}
	return err
}

// withHolderSetup starts the clusters, calls test, and removes them.
func (o *options) withHolderSetup(ctx context.Context, job string, test func(context.Context, holders.Setup) error) error {
	_, bin, err := o.programs()
	if err != nil {
		return err
	}
	unsetTuning()
	l := &lockerd{name: keylessName, program: o.lockerd}
	return o.withCluster(ctx, l, func(d *daemons) error {
		lockersh, err := copyProgram(filepath.Join(bin, "lockersh"), d.dir)
		if err != nil {
			return err
		}
		s := holders.Setup{Job: job, Dir: d.dir, Lockerd: &holders.Cluster{Product: usualName, Client: lockersh}}
		for _, n := range l.Nodes[:o.servers] {
			s.Lockerd.Servers = append(s.Lockerd.Servers, n.Address)
		}
		etcdctl := o.copyEtcdctl(d.dir)
		if etcdctl != "" {
			s.Etcd = &holders.Cluster{Client: etcdctl}
			s.Etcd.Product, s.Etcd.Servers, err = o.startPeer(d, etcdPeer)
			if err != nil {
				return err
			}
		}
		return test(d.ctx, s)
	})
}

// unsetTuning removes the variables that would change the programs' defaults, beyond those that farm.Environ leaves out.
func unsetTuning() {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if slices.ContainsFunc([]string{"ETCD", "LOCKER_", "GOMAXPROCS", "GOGC"}, func(p string) bool { return strings.HasPrefix(name, p) }) {
			_ = os.Unsetenv(name) // it cannot fail on Linux
		}
	}
}
