package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// A peerLibrary is the usual client of another product in one language.
type peerLibrary struct {
	language, name string
	server         *peer
	probe          []string // succeeds if the library is installed
	install        string   // says how to install it
	build          []string // compiles its driver, if the language needs that
	command        []string // starts its driver, and takes the servers as further arguments
}

// knownPeerLibraries lists the libraries, whether or not they are installed. dir has the compiled Java driver.
func (o *options) knownPeerLibraries(dir string) []peerLibrary {
	python := func(name string, server *peer) peerLibrary {
		return peerLibrary{
			language: "Python", name: name, server: server, command: o.pythonDriver(name),
			probe:   []string{o.python, "-c", "import " + name},
			install: "install Debian's python3-" + name + ", or name another --python",
		}
	}
	node := func(name string, server *peer, packages ...string) peerLibrary {
		return peerLibrary{
			language: "Node", name: name, server: server, command: o.nodeDriver(packages[0]),
			probe:   append([]string{"node", "-e", "for (const name of process.argv.slice(1)) require(name)"}, packages...),
			install: "install " + strings.Join(packages, " and ") + " with npm, and set NODE_PATH to their node_modules",
		}
	}
	classes := dir + ":/usr/share/java/curator-recipes.jar" // its manifest names the other jars
	if own := os.Getenv("CLASSPATH"); own != "" {
		classes = own + ":" + classes
	}
	return []peerLibrary{
		python("etcd3", etcdPeer),
		python("kazoo", zooKeeperPeer),
		{
			language: "Java", name: "Curator", server: zooKeeperPeer,
			probe:   []string{"javap", "-cp", classes, "org.apache.curator.framework.recipes.locks.InterProcessMutex"},
			install: "install a JDK and Debian's libcurator-recipes-java, or name its jars in CLASSPATH",
			build:   []string{"javac", "-cp", classes, "-d", dir, o.driverFile("CuratorPairs.java")},
			// With SASL, the client would look up the names of the servers' addresses.
			command: []string{"java", "-Dzookeeper.sasl.client=false", "-cp", classes, "CuratorPairs"},
		},
		node("etcd3", etcdPeer, "etcd3"),
		node("redlock", redisPeer, "redlock", "ioredis"),
		node("redlock without a disk", disklessRedisPeer, "redlock", "ioredis"),
	}
}

// usable returns the libraries that are installed and have a server. It writes a line about each other one.
func (o *options) usable(ctx context.Context, known []peerLibrary, notes io.Writer) (found []peerLibrary) {
	for _, l := range known {
		if o.peers[l.server.name] == "" {
			advice := fmt.Sprintf("install %s, or give its path with --%s", l.server.install, l.server.name)
			if l.server.single && o.servers > 1 {
				advice = "give --servers 1"
			}
			fmt.Fprintf(notes, "versus: %s's %s is left out, because this run has no %s: %s\n", l.language, l.name, l.server.name, advice)
			continue
		}
		err := exec.CommandContext(ctx, l.probe[0], l.probe[1:]...).Run()
		if err != nil {
			fmt.Fprintf(notes, "versus: %s's %s is left out, because %s cannot load it: %s\n", l.language, l.name, l.probe[0], l.install)
			continue
		}
		found = append(found, l)
	}
	return found
}

// peerLibraries starts the servers of the other products. The libraries of one product share its servers.
func (o *options) peerLibraries(d *daemons) (all []*library, versions []string, err error) {
	if o.alone {
		return nil, nil, nil
	}
	servers := make(map[*peer][]string)
	for _, l := range o.usable(d.ctx, o.knownPeerLibraries(d.dir), os.Stderr) {
		if l.build != nil {
			err := compile(d.ctx, l.build...)
			if err != nil {
				return nil, nil, err
			}
		}
		if servers[l.server] == nil {
			version, addrs, err := o.startPeer(d, l.server)
			if err != nil {
				return nil, nil, err
			}
			servers[l.server] = clientPorts(addrs)
			if !slices.Contains(versions, version) {
				versions = append(versions, version)
			}
		}
		all = append(all, &library{language: l.language, variant: l.name, command: slices.Concat(l.command, servers[l.server]), peer: true})
	}
	return all, versions, nil
}
