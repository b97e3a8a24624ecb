package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// runCheck implements --check, for options that are valid by themselves. It writes no file and takes
// none of the node's ports, so it works beside a running node.
func (o *options) runCheck(ctx context.Context, out io.Writer, log hclog.Logger) error {
	node := cluster.Config{Name: o.name, Agent: o.agent, DataDir: o.dataDir, Access: o.access, Logger: log}
	if err := errors.Join(o.checkAddresses(ctx), o.checkDirectories(), node.CheckFiles(ctx)); err != nil {
		if errors.Is(err, fs.ErrPermission) {
			err = errors.Join(err, checkOwner(o.dataDir))
		}
		return usagef("%v", err) // with the same status for causes that may pass
	}
	for _, addr := range o.join {
		routes, _ := routesTo(ctx, addr)
		if len(routes) == 0 {
			log.Warn("a host of --join has no address, or no route leads to it", "address", addr)
		}
	}
	text := "server " + o.name
	if o.agent {
		text = "agent " + o.name
	}
	if o.gossip != off {
		text += ", which other nodes reach at " + cmp.Or(o.advertise, o.gossip)
	}
	source := "No file was read: name one with --config."
	if o.config != "" {
		source = "Read " + getopt.Printable(o.config) + "."
	}
	_, err := fmt.Fprintf(out, "%s The configuration is valid for %s.\n", source, getopt.Printable(text))
	return err
}

// checkAddresses checks that the ports exist, and that this host has the addresses to listen on.
func (o *options) checkAddresses(ctx context.Context) error {
	_, err := o.pidstatPort(ctx)
	errs := []error{err}
	listen := func(flag, addr string) {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			return // the port is off
		}
		ln, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
		if err != nil {
			errs = append(errs, fmt.Errorf("%s %s: %w (give an address of this host)", flag, host, cmp.Or(errors.Unwrap(err), err)))
			return
		}
		_ = ln.Close()
	}
	if o.path == "" {
		_, err := o.clientPort(ctx)
		errs = append(errs, err)
		listen("--host", net.JoinHostPort(o.host, "0"))
	}
	if !o.agent {
		listen("--peer", o.peer)
	}
	listen("--gossip", o.gossip)
	listen("--http", o.http)
	if host := o.advertise; host != "" && o.gossip != off {
		if h, _, err := net.SplitHostPort(host); err == nil {
			host = h
		}
		if _, err := net.DefaultResolver.LookupHost(ctx, host); err != nil {
			errs = append(errs, fmt.Errorf("--advertise: %w", err))
		}
	}
	return errors.Join(errs...)
}

// checkDirectories leaves out the directories of sockets, which systemd may create at the start.
func (o *options) checkDirectories() error {
	var errs []error
	if !o.agent { // an agent works without its directory
		errs = append(errs, checkWritable("--data-dir", o.dataDir))
	}
	if o.backups.Dir != "" {
		errs = append(errs, checkWritable("--backup-dir", o.backups.Dir))
	}
	if o.hooks != "" {
		if _, err := os.ReadDir(o.hooks); err != nil {
			errs = append(errs, fmt.Errorf("--hooks: %w", err))
		}
	}
	return errors.Join(errs...)
}

// checkWritable returns an error unless this user can write to a directory, or can create it.
func checkWritable(flag, dir string) error {
	err := unix.Access(dir+"/", unix.W_OK|unix.X_OK)
	if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
		return checkWritable(flag, parent)
	}
	if err != nil {
		return fmt.Errorf("%s: cannot write to %s: %w", flag, dir, err)
	}
	return nil
}
