package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/lockerd/lockerd/systest/farm"
)

// This file has the contestants of --commands: programs that run the command true under one lock.

// shell is the language of all these contestants.
const shell = "shell"

// allCommands returns lockersh and the installed peers.
func (o *options) allCommands(d *daemons, l *lockerd) (all []*library, versions []string, err error) {
	self, bin, err := o.programs()
	if err != nil {
		return nil, nil, err
	}
	lockersh, err := copyProgram(filepath.Join(bin, "lockersh"), d.dir)
	if err != nil {
		return nil, nil, err
	}
	all, err = o.bothWays(d, l, bin, []library{{language: shell, command: []string{self, lockersh, "--lock", "x", "--", "true"}}})
	if err != nil || o.alone {
		return all, nil, err
	}
	addPeer := func(name, program string, args ...string) {
		all = append(all, &library{
			language: shell, variant: name, peer: true,
			command: append([]string{self, program}, args...), env: append(farm.Environ(), driverVariable+"=1"),
		})
	}
	flock, err := copyProgram("flock", d.dir)
	if err == nil {
		addPeer("flock", flock, filepath.Join(d.dir, "x"), "true")
	} else {
		fmt.Fprintf(os.Stderr, "versus: flock is left out: %v\n", err)
	}
	etcdctl := o.copyEtcdctl(d.dir)
	if etcdctl == "" {
		return all, nil, nil
	}
	version, addrs, err := o.startPeer(d, etcdPeer)
	addPeer("etcdctl", etcdctl, "--endpoints", strings.Join(clientPorts(addrs), ","), "lock", "x", "true")
	return all, []string{version}, err
}

// copyEtcdctl returns the path of a copy in dir, or "" if etcdctl is left out. It tells the user of a missing program.
func (o *options) copyEtcdctl(dir string) string {
	if o.alone {
		return ""
	}
	server := o.peers[etcdPeer.name]
	etcdctl, err := copyProgram(filepath.Join(filepath.Dir(server), "etcdctl"), dir)
	if err != nil {
		etcdctl, err = copyProgram("etcdctl", dir)
	}
	if err != nil || server == "" {
		fmt.Fprintln(os.Stderr, "versus: etcdctl is left out: install it together with etcd, or give the path of etcd with --etcd")
		return ""
	}
	return etcdctl
}

// copyProgram returns the path of a copy in dir. The file system of a program changes the cost of its page faults.
func copyProgram(name, dir string) (string, error) {
	path, err := exec.LookPath(name)
	if err != nil {
		return "", err
	}
	code, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	path = filepath.Join(dir, filepath.Base(name))
	return path, os.WriteFile(path, code, 0o700)
}

// runCommand runs one job. Its errors go to those of the driver.
func runCommand(ctx context.Context, command []string) error {
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	return cmd.Run()
}
