package options

import (
	"runtime"
	"slices"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// This file finds the job and the servers of a refused command line, so that lockersh can report the refusal.

// serverOptions decide which servers a call uses.
var serverOptions = []string{"dhost", "port", "path", "local", "ignore-defaults"}

// Salvage returns what is still clear in a line that Parse has refused. Doubtful locks are left out. If the line runs no
// job, or its name or servers are in doubt, the result is the zero value: no success would close that failure.
func Salvage(args []string) Options {
	config, err := clientconfig.Load()
	if err != nil {
		return Options{}
	}
	return site{Config: config, goos: runtime.GOOS}.salvage(args)
}

func (at site) salvage(args []string) Options {
	var r raw
	fs := flags(&r)
	rest, unset := getopt.Salvage(fs, args)
	lacksServers := slices.ContainsFunc(unset, func(name string) bool { return slices.Contains(serverOptions, name) })
	lacksName := r.job == "" && (fs.Changed("job") || slices.Contains(unset, "job")) // an implied name would be another job's
	if r.Asked() || r.list || r.release || lacksName || lacksServers || mayGoOnWithServers(args, rest) {
		return Options{}
	}
	servers, err := at.serversOf(fs)
	if err != nil {
		return Options{}
	}
	s := Options{Reentrant: r.reentrant, locker: servers}
	o := &s.locker
	o.Locks, o.All, o.Shared, o.Once, o.Newest = r.locks.list, true, r.shared, time.Duration(r.once), r.newest || r.replace
	o.Job = locker.Job{Name: r.job, Resumes: fs.Changed("checkpoint") || slices.Contains(unset, "checkpoint")}
	if slices.Contains(unset, "once") {
		o.Once = 1 // any time implies the name
	}
	_ = r.amounts.Apply(o) // wrong numbers leave the names as they are

	// In "--lock $EMPTY backup", the command has become the name.
	mayBeCommand := len(rest) == 0 && len(args) > 0 && slices.Contains(r.locks.list, args[len(args)-1]) && !r.stdio && !fs.Changed("for")
	mayBeOneName := r.locks.split != "" && !r.all && o.Take == 0
	mayBeAmount := r.locks.amount != "" && o.Amounts != nil
	if r.locks.dashed != "" || r.locks.path != "" || mayBeCommand || mayBeOneName || mayBeAmount {
		o.Locks = nil
	}
	return s
}

// serversOf reads the serverOptions alone. Of the defaults, it takes only theirs, because another one may be the mistake.
func (at site) serversOf(fs *pflag.FlagSet) (locker.Options, error) {
	args := []string{"--locklist"}
	for _, name := range serverOptions {
		if fs.Changed(name) {
			args = append(args, "--"+name+"="+fs.Lookup(name).Value.String())
		}
	}
	at.Lockersh = slices.DeleteFunc(slices.Clone(at.Lockersh), func(d clientconfig.Default) bool { return d.Name != "local" })
	s, err := at.read(args)
	if err != nil {
		return locker.Options{}, err
	}
	return s.locker, nil
}

// mayGoOnWithServers is for the words at which getopt.Salvage has stopped. After a wrong option, the first may be its
// value instead of the command.
func mayGoOnWithServers(args, rest []string) bool {
	_, _, err := getopt.ParseCommand(Flags(), args)
	if err == nil || len(rest) == 0 || rest[0] == "--" {
		return false
	}
	fs := Flags()
	getopt.Salvage(fs, rest[1:])
	return changed(fs, serverOptions...)
}
