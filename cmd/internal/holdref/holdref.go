// Package holdref describes a hold to another process of this host, which can then act for it.
package holdref

import (
	"cmp"
	"context"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/local"
	"github.com/lockerd/lockerd/transport"
)

// Ref names a hold, and the way to its cluster. It travels as JSON. Names may contain any bytes, so
// they are in the form of transport.ToUTF8.
type Ref struct {
	User    string
	Hosts   []string
	Port    string
	Family  locker.Family
	Local   bool
	Servers []string  // from the configuration, as lockersh has read it
	Keys    [4]string // likewise: the fields of keys.Files
	Locks   []string
	Fence   uint64
	Request [16]byte // only the holder may learn it
}

// Of describes the hold of l, which was made with the options o. isLocal stands for --local.
func Of(l *locker.Locker, o *locker.Options, config clientconfig.Config, isLocal bool) Ref {
	g, files := l.Grant(), config.Keys
	return Ref{
		User: transport.ToUTF8(l.User()), Hosts: transport.ListToUTF8(o.Hosts), Port: transport.ToUTF8(o.Port), Family: o.Family, Local: isLocal,
		Servers: transport.ListToUTF8(config.Servers), Keys: [4]string(transport.ListToUTF8([]string{files.Keys, files.Cert, files.CertKey, files.CA})),
		Locks: transport.ListToUTF8(g.Locks), Fence: g.Fence, Request: g.ID,
	}
}

// PinConfig makes this process use the configuration of the process that took the hold.
func (r *Ref) PinConfig() {
	files := transport.ListFromUTF8(r.Keys[:])
	clientconfig.Pin(clientconfig.Config{
		Servers: transport.ListFromUTF8(r.Servers),
		Keys:    keys.Files{Keys: files[0], Cert: files[1], CertKey: files[2], CA: files[3]},
	})
}

// LeaveDirectory moves this process to the root directory, so that it keeps no file system busy. Call it before PinConfig.
// The process stays if the way to the cluster needs its directory: the absolute path of a socket may be too long.
func (r *Ref) LeaveDirectory() {
	socket := cmp.Or(r.Port, os.Getenv("IPCLOCKER_PORT"), locker.DefaultSocket)
	if r.Family == locker.UNIX && !filepath.IsAbs(socket) {
		return
	}
	for i, name := range r.Keys {
		if name == "" {
			continue
		}
		path, err := filepath.Abs(transport.FromUTF8(name))
		if err != nil {
			return
		}
		r.Keys[i] = transport.ToUTF8(path)
	}
	_ = os.Chdir("/") // the old directory works too
}

// Options returns the options that reach the hold's cluster as its owner.
func (r *Ref) Options() locker.Options {
	o := locker.Options{
		User: transport.FromUTF8(r.User), Hosts: transport.ListFromUTF8(r.Hosts), Port: transport.FromUTF8(r.Port), Family: r.Family,
		Locks: transport.ListFromUTF8(r.Locks), All: len(r.Locks) > 1,
	}
	if r.Local {
		o.Dial = local.Dial
	}
	return o
}

// NoteOutside is [locker.NoteOutside] for the hold.
func (r *Ref) NoteOutside(ctx context.Context, text string) error {
	o := r.Options()
	o.Request = r.Request
	return locker.NoteOutside(ctx, o, r.Fence, text)
}
